package main

// This file suggests remedies for the errors that end a command.

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// hint suggests a remedy for an error from a node: a flag that is missing, or another port.
func (c *command) hint(err error) string {
	var flagHint, causeHint, addressHint, lossHint, retry string
	if c.flags.Lookup("transport") != nil { // the command sends requests to a node
		causeHint = text.Sentences(timeoutHint(err), c.transport.hint(err), c.certificateNameHint(err))
		lossHint = delayHint(err)
	}
	var otherService *memberlist.UnknownProtocolError
	switch {
	case errors.Is(err, memberlist.ErrEncrypted), errors.Is(err, memberlist.ErrNotEncrypted):
		flagHint = c.keyHint()
	case errors.Is(err, memberlist.ErrLabelMismatch) && c.label == "":
		flagHint = ": set -label"
		addressHint = tunnelHint
	case errors.Is(err, memberlist.ErrTLSMismatch) && c.tls.ca == "":
		flagHint = tlsHint
	case errors.Is(err, memberlist.ErrLabelMismatch), errors.Is(err, memberlist.ErrTLSMismatch):
		addressHint = tunnelHint
	case errors.Is(err, memberlist.ErrTimeout), errors.Is(err, errNotCkit), c.transport != transportStandard && isRefused(err):
		addressHint, retry = c.portHint(err)
	case errors.As(err, &otherService) && strings.HasPrefix(otherService.Prefix, "HTTP/"):
		flagHint = ". That port belongs to a web server"
		addressHint, retry = c.portHint(err)
	}
	return text.AppendSentences(flagHint, causeHint, addressHint, lossHint, retry)
}

// certificateNameHint names the flags for other ways of verifying nodes if a certificate lacks the
// expected name, and otherwise returns "".
func (c *command) certificateNameHint(err error) string {
	if !errors.As(err, new(x509.HostnameError)) || c.tls.name != "" {
		return ""
	}
	return "If the address is right, and " + certificateNameAdvice
}

// certificateNameAdvice ends a sentence about certificates that lack the nodes' names.
const certificateNameAdvice = "the nodes are not verified by their own names, set -tls-name for a name that they share, " +
	"or -tls-any-name for another identity, such as a SPIFFE ID."

// timeoutHint returns the first step after a request to a node has timed out, and "" for any other error.
func timeoutHint(err error) string {
	switch {
	case !errors.Is(err, memberlist.ErrTimeout):
		return ""
	case errors.As(err, new(*net.DNSError)):
		return "Check this host's DNS resolver."
	case errors.As(err, new(*memberlist.UnreachableError)):
		return downAdvice
	}
	return hungAdvice
}

// delayHint returns a sentence that names packet loss and slowness if they can cause err, and
// otherwise "". It follows the advice on other causes. A node closes a connection whose request has
// not arrived within its TCPTimeout, just as it does for a wrong label.
func delayHint(err error) string {
	nodeTimedOut := errors.As(err, new(*memberlist.RemoteError)) && strings.Contains(err.Error(), "timeout")
	switch {
	case nodeTimedOut:
		return "The request reached the node too late, which packet loss or a slow host can cause."
	case errors.Is(err, memberlist.ErrTimeout):
		return retryAdvice
	case errors.Is(err, memberlist.ErrLabelMismatch), isClosedByPeer(err):
		return "If this happens only sometimes, suspect packet loss or a slow host."
	}
	return ""
}

// hint returns a sentence that names -transport if a node with a transport other than t would cause
// err, and otherwise "".
func (t transportName) hint(err error) string {
	isSilent := errors.Is(err, memberlist.ErrTimeout) && !errors.As(err, new(*memberlist.UnreachableError))
	isCut := isClosedByPeer(err) || errors.Is(err, memberlist.ErrLabelMismatch) || errors.Is(err, memberlist.ErrTLSMismatch)
	isOtherProtocol := errors.As(err, new(*memberlist.UnknownProtocolError)) || errors.Is(err, errNotCkit) || isProtocolAlert(err)
	switch {
	case !isSilent && !isCut && !isOtherProtocol && !errors.Is(err, errNoCertificate):
		return ""
	case t != transportStandard:
		return fmt.Sprintf("Check that -transport %s, -label and the -tls flags match the node.", t)
	}
	return "For Mimir, Loki or Tempo, set -transport dskit; for Alloy, -transport ckit; for Alertmanager with TLS, -transport alertmanager."
}

// isProtocolAlert reports whether a TLS server rejected the application protocols that it was
// offered. crypto/tls does not export the type of the alerts that it receives.
func isProtocolAlert(err error) bool {
	return isTLSAlert(err) && strings.Contains(err.Error(), "no application protocol")
}

// portHint returns a sentence that names the usual port of the transport, or "" if addr has that
// port. It helps users who copy an address from a monitoring system.
func (t transportName) portHint(addr string) string {
	port, hint := defaultPort, "the gossip port (%s by default), not a metrics or HTTP port"
	switch t {
	case transportCkit:
		port, hint = "12345", "the application's HTTP port (%s by default in Alloy)"
	case transportAlertmanager:
		port = "9094"
	}
	if _, given, _ := net.SplitHostPort(addr); given == "" || given == port {
		return ""
	}
	return "Make sure that the address has " + fmt.Sprintf(hint, port) + "."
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

// portHint suggests another port than the one that err mentions. If that is the default port and an
// argument has the wrong one, it also returns a sentence that ends with the corrected command.
func (c *command) portHint(err error) (hint, retry string) {
	addr, _, _ := strings.Cut(err.Error(), ": ")
	hint = c.transport.portHint(addr)
	if hint == "" || c.transport != transportStandard {
		return hint, ""
	}
	_, port, _ := net.SplitHostPort(addr)
	args := make([]string, len(c.args))
	for i, arg := range c.args {
		args[i] = strings.TrimSuffix(arg, ":"+port)
	}
	if slices.Equal(args, c.args) { // the port came from a flag or an SRV record
		return hint, ""
	}
	return hint, "To try the default port, run: memberlist " + c.flags.Name() + " " + givenFlags(c.flags) + text.QuoteArguments(args...)
}

// tlsHint follows the error that a node uses TLS.
const tlsHint = ": set -tls-ca, -tls-cert and -tls-key"

// tunnelHint names the other reason why a connection is accepted and then closed.
const tunnelHint = "If the address is a tunnel or a proxy, the node behind it may be down."
