package main

// This file suggests remedies for the errors that end a command.

import (
	"fmt"
	"net"
	"strings"
)

// hint suggests a remedy for an error from a node: a flag that is missing, or another port.
func (c *command) hint(err error) string {
	for _, h := range []struct{ phrase, given, text string }{
		{"requires a key", c.key + c.keyFile, ": set -key-file, -key or MEMBERLIST_KEY"},
		{"wrong label", c.label, ": set -label. " + tunnelHint},
		{"wrong label", "", ". " + tunnelHint},
		{"does not speak TLS", "", ". " + tunnelHint},
		{"retry without a key", c.key + c.keyFile, ": unset MEMBERLIST_KEY"},
		{"speaks TLS", c.tls.ca, ": set -tls-ca, -tls-cert and -tls-key"},
		{"timed out waiting for a response", "", c.withDefaultPort(err)},
		{`begins with "HTTP/`, "", ". That port belongs to a web server" + c.withDefaultPort(err)},
	} {
		if h.given == "" && strings.Contains(err.Error(), h.phrase) {
			return h.text
		}
	}
	return ""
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

// tunnelHint names the other reason why a connection is accepted and then closed.
const tunnelHint = "If the address is a tunnel or a proxy, the node behind it may be down."

// portHint helps users who copy an address from a monitoring system.
const portHint = "Make sure that the address has the gossip port (7946 by default), not a metrics or HTTP port."
