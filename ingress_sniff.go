package memberlist

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
)

// webProtocols are the names in TLS of HTTP, and of the challenge by which a web server gets its certificate.
var webProtocols = []string{"h2", "http/1.1", "http/1.0", "acme-tls/1"}

// isFromNode reports whether a connection that begins with these bytes is from a node, if that is sure already.
// protocols are those that nodes offer in TLS, or none if they do not use it.
//
// TLS begins with 22. A program can have copied its protocols from a web server, so webProtocols prove nothing.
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
			return !slices.Contains(webProtocols, offered) && slices.Contains(protocols, offered)
		})
		return nil, errRead
	}}).Handshake()
	return node, !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF)
}

// opensStream reports whether a node begins a stream like this (W5). Protocols that begin with a length or with
// protobuf have the same first bytes, so what follows counts too. Behind a label it is a node until more is known: a
// node writes that before it has its message.
func opensStream(first []byte) (node, sure bool) {
	switch messageType(first[0]) {
	case labelMsg:
		if len(first) > 1 && first[1] == 0 {
			return false, true
		}
		if len(first) < 2 || len(first) < 2+int(first[1]) {
			return false, false
		}
		if rest := first[2+int(first[1]):]; len(rest) > 0 && messageType(rest[0]) == labelMsg {
			return false, true
		} else if len(rest) > 0 {
			node, sure = opensStream(rest)
		}
		return node || !sure, sure
	case pingMsg, pushPullMsg, userMsg, compressMsg, deltaMsg:
		return opensMap(first[1:])
	case encryptMsg:
		return opensFrame(first[1:])
	}
	return false, true
}

// openingKeys are the fields that can be first in a message that opens a stream, as they are written (W6).
var openingKeys = []string{
	"\xa4Node", "\xa5SeqNo", "\xa4Join", "\xa5Nodes", "\xaaUserMsgLen", "\xa4Algo", "\xa4Seed", "\xa4Sums",
}

// opensMap reports whether a map begins here as a node writes it.
func opensMap(b []byte) (node, sure bool) {
	if len(b) == 0 {
		return false, false
	}
	if b[0] <= 0x80 || b[0] > 0x8f {
		return false, true
	}
	for _, key := range openingKeys {
		if n := min(len(key), len(b)-1); string(b[1:1+n]) == key[:n] {
			return n == len(key), n == len(key)
		}
	}
	return false, true
}

// opensFrame reports whether the length, the version and the nonce of an encrypted frame begin here (W36). The length
// can be some times the limit, so that the sender is told. A nonce is random: half of it is not zeros, as in a header.
func opensFrame(b []byte) (node, sure bool) {
	const version, nonce, end, shortest = 4, 5, 17, 29
	switch {
	case len(b) > 0 && b[0] >= '\n', len(b) >= version && bigEndian(b[:version]) < shortest, len(b) > version && b[version] > 1:
		return false, true
	case len(b) < end:
		return false, false
	}
	return bytes.Count(b[nonce:end], []byte{0}) < (end-nonce)/2, true
}

// firstBytes is a connection on which nothing follows, and to which nothing is written.
type firstBytes struct {
	net.Conn
	rest *bytes.Reader
}

func (c firstBytes) Read(b []byte) (int, error)  { return c.rest.Read(b) }
func (c firstBytes) Write(b []byte) (int, error) { return len(b), nil }
