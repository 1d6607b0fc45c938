package client

// This file sends pings to nodes that use TLS in such a way that the ack arrives on the connection
// of the ping, because a firewall or NAT may keep a node from connecting to this host.
//
// A TLSTransport sends packets on an incoming connection only if its peer has claimed a name, and
// has a certificate that would pass as that node's. With any other certificate, pings travel on
// streams, which need no name. Trying a name is not an option, because a node records each rejected
// name in its journal, where doctor and why would find it.

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/memberlist/memberlist"
)

// claimableName returns a node name that the certificate in secure is valid for, or "" if it would
// not pass as a node's certificate. With AcceptsAnyName, only the nodes' VerifyPeer knows such a name.
func (c *Client) claimableName(secure *tls.Config) string {
	if c.options.TLS.AcceptsAnyName || len(secure.Certificates) == 0 {
		return ""
	}
	var chain []*x509.Certificate
	for _, der := range secure.Certificates[0].Certificate {
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return ""
		}
		chain = append(chain, cert)
	}
	switch leaf := chain[0]; {
	case verifyChain(chain, secure.RootCAs, secure.ServerName) != nil:
		return ""
	case len(leaf.DNSNames) > 0:
		return leaf.DNSNames[0]
	case len(leaf.IPAddresses) > 0:
		return leaf.IPAddresses[0].String()
	}
	return ""
}

// verifyUnnamedNode checks the certificate of a node before a ping without a name claims
// the tool's name there. It does nothing for other pings.
//
// A certificate that lacks its node's name usually means that -tls-name or -tls-any-name is missing,
// and that the node would reject the claim. A ping with a name finds that out before it makes the
// claim. Otherwise only the node's reply has the name, so a stream without a claim goes first.
func (p *Pinger) verifyUnnamedNode(ctx context.Context, name string, at netip.AddrPort) error {
	if name != "" || !p.client.options.UsesTLS() || p.usesStreams {
		return nil
	}
	pinger, err := p.client.newTLSStreamPinger()
	if err != nil {
		return err
	}
	defer pinger.Shutdown()
	conn, err := pinger.open(ctx, memberlist.Address{Addr: udpAddr(at).String()})
	switch {
	case err == nil:
		_ = conn.Close()
	case !strings.Contains(err.Error(), "rejected this node"): // a VerifyPeer may insist on a name
		return err
	}
	return nil
}

// tlsStreamPinger sends each ping on a stream of a TLSTransport, like a TCP fallback ping (W59).
type tlsStreamPinger struct {
	client  *Client
	streams *memberlist.TLSTransport
}

// newTLSStreamPinger returns a pinger that does not claim a name, like a request for a member list.
func (c *Client) newTLSStreamPinger() (*tlsStreamPinger, error) {
	secure, err := c.tlsConfig()
	if err != nil {
		return nil, err
	}
	if _, err := c.loadKeys(); err != nil {
		return nil, err
	}
	streams, err := c.tlsTransport(&memberlist.Config{LogOutput: io.Discard}, secure)
	if err != nil {
		return nil, err
	}
	return &tlsStreamPinger{client: c, streams: streams}, nil
}

// PingContext returns the time from sending a ping on an open stream until the ack arrives.
func (p tlsStreamPinger) PingContext(ctx context.Context, name string, addr net.Addr) (time.Duration, error) {
	return p.client.pingOnStream(ctx, name, func(ctx context.Context) (net.Conn, error) {
		return p.open(ctx, memberlist.Address{Addr: addr.String(), Name: name})
	})
}

// open opens a stream to a node. The transport's dial cannot be canceled, so open leaves it behind
// if ctx ends. It then lasts until its timeout, or until Shutdown.
func (p tlsStreamPinger) open(ctx context.Context, to memberlist.Address) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	dialed := make(chan result)
	go func() {
		conn, err := p.streams.DialAddressTimeout(to, p.client.options.Timeout)
		select {
		case dialed <- result{conn: conn, err: err}:
		case <-ctx.Done():
			if err == nil {
				_ = conn.Close()
			}
		}
	}()
	select {
	case r := <-dialed:
		return r.conn, r.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (p tlsStreamPinger) Shutdown() error { return p.streams.Shutdown() }

// PingOnTLSStream pings a node once. Unlike a ping in a packet, it returns the reason why either
// side has rejected the connection, such as a wrong name.
func (c *Client) PingOnTLSStream(ctx context.Context, name string, at netip.AddrPort) error {
	pinger, err := c.newTLSStreamPinger()
	if err != nil {
		return err
	}
	defer pinger.Shutdown()
	_, err = pinger.PingContext(ctx, name, udpAddr(at))
	return err
}

// ConfirmName makes sure that the node that was reached at addr has the given name, if
// AcceptsAnyName keeps its certificate from showing that. It does nothing for an empty name.
func (c *Client) ConfirmName(ctx context.Context, name, addr string) error {
	if name == "" || !c.options.TLS.AcceptsAnyName || c.options.Transport != TransportStandard {
		return nil
	}
	at, err := netip.ParseAddrPort(c.dialer.reached(addr))
	if err == nil {
		err = c.PingOnTLSStream(ctx, name, at)
	}
	if err != nil {
		return fmt.Errorf("the node at %s did not confirm the name %q: %w", addr, name, err)
	}
	return nil
}
