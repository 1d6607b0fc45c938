package memberlist

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
)

// isFromNode reports whether a connection that begins with these bytes is from a node, if that is sure already.
// protocols are those that nodes offer in TLS, or none if they do not use it.
//
// TLS begins with 22. A program can have copied its protocols from a web server, so those of HTTP prove nothing.
func isFromNode(first []byte, protocols []string) (node, sure bool) {
	switch {
	case len(first) == 0:
		return false, false
	case first[0] != 22:
		return opensStream(first)
	case len(protocols) == 0:
		return false, true
	}
	errRead := errors.New("the first message was read")
	err := tls.Server(firstBytes{rest: bytes.NewReader(first)}, &tls.Config{GetConfigForClient: func(client *tls.ClientHelloInfo) (*tls.Config, error) {
		node = slices.ContainsFunc(client.SupportedProtos, func(offered string) bool {
			return offered != "h2" && offered != "http/1.1" && slices.Contains(protocols, offered)
		})
		return nil, errRead
	}}).Handshake()
	return node, !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF)
}

// opensStream reports whether a node begins a stream like this (W5). Other protocols share some of its first bytes, such
// as PostgreSQL, and HTTP after an empty line. But then the second one is not the beginning of a map, or of a length.
func opensStream(first []byte) (node, sure bool) {
	switch messageType(first[0]) {
	case labelMsg:
		return true, true
	case pingMsg, pushPullMsg, userMsg, compressMsg, deltaMsg:
		return len(first) > 1 && first[1] >= 0x80, len(first) > 1
	case encryptMsg:
		return len(first) > 1 && first[1] < '\n', len(first) > 1
	}
	return false, true
}

// firstBytes is a connection on which nothing follows, and to which nothing is written.
type firstBytes struct {
	net.Conn
	rest *bytes.Reader
}

func (c firstBytes) Read(b []byte) (int, error)  { return c.rest.Read(b) }
func (c firstBytes) Write(b []byte) (int, error) { return len(b), nil }
