package memberlist

// This file keeps Peek from harming a TLS peer that does not negotiate an application protocol.
// Such a peer may be a proxy in front of a node, but also Alertmanager's TLS transport, which reads
// the first four bytes of a connection as a little-endian length and allocates that much memory.
// The beginning of an ordinary request stands for more than a gigabyte.

import (
	"context"
	"crypto/tls"
	"net"
	"slices"
	"time"
)

// isUnidentified reports whether the peer has completed a TLS handshake without showing that it is
// a TLSTransport.
func (p *peekRequest) isUnidentified(conn net.Conn) bool {
	secure, ok := conn.(*tls.Conn)
	return ok && p.options.TLS != nil && secure.ConnectionState().NegotiatedProtocol == ""
}

// guard returns the connection and the form of the request to use with an unidentified peer. If it
// does not return conn, it has closed it.
func (p *peekRequest) guard(ctx context.Context, conn net.Conn, request []byte) (net.Conn, []byte, error) {
	switch {
	case p.options.Label != "":
		// A label fixes the first bytes, so no form of the request is harmless.
		if err := awaitReaction(ctx, conn); err != nil {
			return nil, nil, err
		}
		conn, err := p.dial(ctx)
		return conn, request, err
	case len(p.options.Keyring.load()) > 0:
		// An encrypted frame begins with a big-endian length, whose first bytes are zero (W36).
		return conn, request, nil
	}
	return conn, withMap32Header(request), nil
}

// awaitReaction sends a harmless request without a label, and then closes conn. It returns nil once
// the peer responds or ends the stream, as a node does. A peer that has read a length waits for
// more data instead.
func awaitReaction(ctx context.Context, conn net.Conn) error {
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	_, err := conn.Write(withMap32Header(memberListRequest()))
	if err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	if closedByPeer(err) {
		return nil
	}
	return err
}

// withMap32Header returns a copy of request in which the longest form of a map header follows the
// type byte (W121). The first four bytes then stand for 57 kB.
func withMap32Header(request []byte) []byte {
	kind := request[0]
	numFields := request[1] &^ mpFixMap
	return slices.Concat([]byte{kind}, []byte(shortMap32Prefix), []byte{numFields}, request[2:])
}
