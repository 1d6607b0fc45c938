package client

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// This file sends pings. Depending on the options, they travel in packets, on the streams of an
// application's transport (ping_stream.go), or on TLS streams (ping_tls.go).

// PingInterval separates the retransmissions of a ping. It is long enough not to build up a backlog
// on a node that needs a few hundred milliseconds for each ack.
const PingInterval = 500 * time.Millisecond

// pingSender sends single pings. A *memberlist.Memberlist sends them in packets.
type pingSender interface {
	PingContext(ctx context.Context, name string, addr net.Addr) (time.Duration, error)
	Shutdown() error
}

// Pinger sends pings from outside the cluster. A node acks a ping that has its name, or that does
// not have any name.
type Pinger struct {
	client      *Client
	sender      pingSender
	usesStreams bool
}

// NewPinger returns a pinger for the client's transport and certificate. The caller must close it.
func (c *Client) NewPinger() (*Pinger, error) {
	secure, err := c.tlsConfig()
	if err != nil {
		return nil, err
	}
	name := "memberlist-ping"
	if secure != nil {
		name = c.claimableName(secure)
	}
	p := &Pinger{client: c}
	switch {
	case c.options.Transport != TransportStandard:
		p.usesStreams = true
		p.sender = streamPinger{c}
		_, err = c.peekOptions(Request{}) // checks the options
	case name == "":
		p.usesStreams = true
		p.sender, err = c.newTLSStreamPinger()
	default:
		p.sender, err = c.startPingNode(name)
	}
	if err != nil {
		return nil, err
	}
	return p, nil
}

// Close releases the pinger's sockets.
func (p *Pinger) Close() { _ = p.sender.Shutdown() }

// UsesStreams reports whether pings travel on streams instead of in packets.
func (p *Pinger) UsesStreams() bool { return p.usesStreams }

// Ping sends one ping, and returns the round-trip time.
func (p *Pinger) Ping(ctx context.Context, name string, at netip.AddrPort) (time.Duration, error) {
	if err := p.verifyUnnamedNode(ctx, name, at); err != nil {
		return 0, err
	}
	return p.sender.PingContext(ctx, name, udpAddr(at))
}

// IsAcked reports whether a node acks a ping before ctx ends. It retransmits a ping that travels
// in a packet, because packets can be lost. It keeps waiting for the earlier pings too, because the
// node may be slow.
func (p *Pinger) IsAcked(ctx context.Context, name string, at netip.AddrPort) bool {
	if p.usesStreams {
		_, err := p.Ping(ctx, name, at)
		return err == nil
	}
	if p.verifyUnnamedNode(ctx, name, at) != nil {
		return false
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var pings sync.WaitGroup
	var isAcked atomic.Bool
	for ctx.Err() == nil {
		pings.Go(func() {
			if _, err := p.sender.PingContext(ctx, name, udpAddr(at)); err == nil {
				isAcked.Store(true)
				cancel()
			}
		})
		select {
		case <-time.After(PingInterval):
		case <-ctx.Done():
		}
	}
	pings.Wait()
	return isAcked.Load()
}

// Acks is the result of Identify.
type Acks struct {
	ByName    bool // a ping with the given name was acked
	ByAddress bool // a further ping without a name was acked
}

// Identify pings the named node until it acks or ctx ends. If the ack does not arrive promptly, it
// also sends pings without a name, which show whether any other node runs at the address.
func (p *Pinger) Identify(ctx context.Context, name string, at netip.AddrPort) Acks {
	if name == "" {
		return Acks{ByName: p.IsAcked(ctx, "", at)}
	}
	if p.usesStreams { // a node closes the stream if the name is not its own
		if p.IsAcked(ctx, name, at) {
			return Acks{ByName: true}
		}
		return Acks{ByAddress: p.IsAcked(ctx, "", at)}
	}
	ctx, cancel := context.WithCancel(ctx)
	var acks Acks
	var unnamed sync.WaitGroup
	unnamed.Go(func() {
		select {
		case <-time.After(PingInterval):
			acks.ByAddress = p.IsAcked(ctx, "", at)
		case <-ctx.Done():
		}
	})
	acks.ByName = p.IsAcked(ctx, name, at)
	cancel()
	unnamed.Wait()
	return acks
}

func udpAddr(at netip.AddrPort) net.Addr { return net.UDPAddrFromAddrPort(at) }
