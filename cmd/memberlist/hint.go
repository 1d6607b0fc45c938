package main

// This file suggests remedies for the errors that end a command.

import (
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/memberlist/memberlist"
)

// hint suggests a remedy for an error from a node: a flag that is missing, or another port.
func (c *command) hint(err error) string {
	var otherService *memberlist.UnknownProtocolError
	switch {
	case errors.Is(err, memberlist.ErrEncrypted), errors.Is(err, memberlist.ErrNotEncrypted):
		return c.keyHint()
	case errors.Is(err, memberlist.ErrLabelMismatch) && c.label == "":
		return ": set -label. " + tunnelHint
	case errors.Is(err, memberlist.ErrTLSMismatch) && c.tls.ca == "":
		return tlsHint
	case errors.Is(err, memberlist.ErrLabelMismatch), errors.Is(err, memberlist.ErrTLSMismatch):
		return ". " + tunnelHint
	case errors.Is(err, memberlist.ErrTimeout):
		return c.withDefaultPort(err)
	case errors.As(err, &otherService) && strings.HasPrefix(otherService.Prefix, "HTTP/"):
		return ". That port belongs to a web server" + c.withDefaultPort(err)
	}
	return ""
}

// keyHint suggests a remedy if only one of the node and this command has a key.
func (c *command) keyHint() string {
	switch {
	case c.key != "" || c.keyFile != "":
		return ""
	case len(c.ring.GetKeys()) > 0:
		return ": unset MEMBERLIST_KEY"
	}
	return ": set -key-file, -key or MEMBERLIST_KEY"
}

// withDefaultPort suggests running the same command without the port that err mentions.
func (c *command) withDefaultPort(err error) string {
	addr, _, _ := strings.Cut(err.Error(), ": ")
	_, port, _ := net.SplitHostPort(addr)
	if port == "" || port == "7946" {
		return ""
	}
	args := make([]string, len(c.args))
	for i, arg := range c.args {
		args[i] = strings.TrimSuffix(arg, ":"+port)
	}
	return fmt.Sprintf(". %s To try the default port, run: memberlist %s %s%s", portHint, c.flags.Name(), accessFlags(c.flags), quoted(args...))
}

// tlsHint follows the error that a node uses TLS.
const tlsHint = ": set -tls-ca, -tls-cert and -tls-key"

// tunnelHint names the other reason why a connection is accepted and then closed.
const tunnelHint = "If the address is a tunnel or a proxy, the node behind it may be down."

// portHint helps users who copy an address from a monitoring system.
const portHint = "Make sure that the address has the gossip port (7946 by default), not a metrics or HTTP port."
