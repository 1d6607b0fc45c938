package client

// This file implements -transport, for applications whose transport wraps memberlist's streams in a
// framing of its own. It does not send packets, because these transports deliver the reply to a
// packet on a new connection, for which this program would have to be reachable from the node.

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/memberlist/memberlist"
)

// Transport is the transport that the nodes use. It implements flag.Value.
type Transport string

// The values of Transport.
const (
	TransportStandard     Transport = "" // UDP and TCP, or this library's TLSTransport
	TransportDskit        Transport = "dskit"
	TransportCkit         Transport = "ckit"
	TransportAlertmanager Transport = "alertmanager"
)

// TransportChoices describes the values that select an application's transport.
const TransportChoices = "dskit (Mimir, Loki, Tempo), ckit (Alloy) or alertmanager (Alertmanager with TLS)"

// TransportNames returns the values that select an application's transport.
func TransportNames() []string {
	return []string{string(TransportDskit), string(TransportCkit), string(TransportAlertmanager)}
}

func (t *Transport) String() string { return string(*t) }

// Set parses the name of a transport.
func (t *Transport) Set(name string) error {
	name = strings.ToLower(strings.TrimSpace(name))
	if name != "" && !slices.Contains(TransportNames(), name) {
		return errors.New("expected " + TransportChoices)
	}
	*t = Transport(name)
	return nil
}

// The bytes that announce a connection as a stream.
const (
	dskitPreface = "\x02"
	// alertmanagerPreface is a little-endian length, and a protobuf message with a version.
	alertmanagerPreface = "\x08\x00\x00\x00" + "\x0a\x06v0.1.0"
)

// withTransport returns options whose connections are streams of the client's transport. The
// framing lies on top of TLS, so the returned dialer also performs the handshake.
func (c *Client) withTransport(o memberlist.PeekOptions) (memberlist.PeekOptions, error) {
	transport := c.options.Transport
	switch {
	case transport == TransportStandard:
		return o, nil
	case len(o.Keyring.GetKeys()) > 0:
		return o, fmt.Errorf("-transport %s does not use encryption keys: "+
			"remove -key and -key-file, and unset MEMBERLIST_KEY", transport)
	case transport == TransportAlertmanager && o.TLS == nil:
		return o, errors.New("-transport alertmanager requires -tls-ca; for an Alertmanager without TLS, " +
			"omit -transport")
	}
	d := &streamDialer{
		transport: transport, dialTCP: o.Dial, tls: o.TLS, hasLabel: o.Label != "", checkedAddrs: &c.checkedAddrs,
	}
	o.TLS = nil
	o.Dial = d.dial
	return o, nil
}

// streamDialer opens streams on an application's transport.
type streamDialer struct {
	transport    Transport
	dialTCP      dialFunc
	tls          *tls.Config // nil without TLS
	hasLabel     bool
	checkedAddrs *sync.Map // the addresses that turned out not to be Alertmanager, as keys
}

// dial returns a connection that carries a memberlist stream to the node at addr.
func (d *streamDialer) dial(ctx context.Context, addr string) (net.Conn, error) {
	switch d.transport {
	case TransportCkit:
		return d.dialCkit(ctx, addr)
	case TransportAlertmanager:
		return d.connect(ctx, addr, sendPreface(alertmanagerPreface))
	}
	if err := d.checkDskit(ctx, addr); err != nil {
		return nil, err
	}
	return d.connect(ctx, addr, sendPreface(dskitPreface))
}

// streamSetup turns a new connection into a stream.
type streamSetup func(net.Conn) (net.Conn, error)

// sendPreface returns a setup that sends preface. It needs a write of its own, because Alertmanager
// discards the rest of the TLS record that holds the preface.
func sendPreface(preface string) streamSetup {
	return func(conn net.Conn) (net.Conn, error) {
		_, err := io.WriteString(conn, preface)
		return conn, err
	}
}

// checkDskit makes sure that a TLS peer is not Alertmanager, which would read the first four bytes
// of a dskit stream as a length of gigabytes, and allocate them. It sends a ping that takes only
// three bytes including the preface, so Alertmanager keeps waiting for the fourth. dskit acks the
// ping or, if it has a label, closes the stream.
func (d *streamDialer) checkDskit(ctx context.Context, addr string) error {
	const emptyPing = string(pingType) + "\x80"
	if _, isChecked := d.checkedAddrs.Load(addr); isChecked || d.tls == nil {
		return nil
	}
	conn, err := d.connect(ctx, addr, func(conn net.Conn) (net.Conn, error) {
		err := exchangePing(conn, []byte(dskitPreface+emptyPing))
		switch {
		case !IsClosedByPeer(err):
			return conn, err
		case !d.hasLabel:
			return nil, fmt.Errorf("the node closed the connection without responding: %w", memberlist.ErrLabelMismatch)
		}
		return conn, nil
	})
	if err != nil {
		return err
	}
	_ = conn.Close()
	d.checkedAddrs.Store(addr, true)
	return nil
}

// connect connects to addr, performs the TLS handshake if there is one, and calls setUp. A failure
// after the TCP handshake is a setupError.
func (d *streamDialer) connect(ctx context.Context, addr string, setUp streamSetup) (net.Conn, error) {
	raw, err := d.dialTCP(ctx, addr)
	if err != nil {
		return nil, err
	}
	defer interruptWhenDone(ctx, raw)()
	conn, err := d.handshake(raw, addr)
	if err == nil {
		conn, err = setUp(conn)
	}
	if err == nil {
		return conn, nil
	}
	_ = raw.Close()
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, ctx.Err()) {
		err = fmt.Errorf("no response in the protocol of %s: %w", d.transport, memberlist.ErrTimeout)
	}
	return nil, &setupError{addr: addr, err: err}
}

// handshake returns conn with TLS on top of it, if TLS is configured.
func (d *streamDialer) handshake(conn net.Conn, addr string) (net.Conn, error) {
	if d.tls == nil {
		return conn, nil
	}
	config := d.tls.Clone()
	host, _, _ := net.SplitHostPort(addr)
	config.ServerName = cmp.Or(config.ServerName, host)
	if d.transport == TransportCkit {
		config.NextProtos = []string{http2Protocol}
	}
	secure := tls.Client(conn, config)
	switch err := secure.Handshake(); {
	case errors.As(err, new(tls.RecordHeaderError)):
		return nil, fmt.Errorf("the node does not speak TLS: %w", memberlist.ErrTLSMismatch)
	case IsClosedByPeer(err):
		return nil, fmt.Errorf("the node ended the TLS handshake (%w), so it may not speak TLS: %w",
			err, memberlist.ErrTLSMismatch)
	case err != nil:
		return nil, fmt.Errorf("TLS connection failed: %w", err)
	}
	return secure, nil
}

// interruptWhenDone makes the I/O on conn fail when ctx ends, until stop is called.
func interruptWhenDone(ctx context.Context, conn net.Conn) (stop func() bool) {
	return context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
}

// setupError means that a node accepted a connection, but did not accept it as a stream.
type setupError struct {
	addr string
	err  error
}

func (e *setupError) Error() string { return e.addr + ": " + e.err.Error() }

func (e *setupError) Unwrap() error { return e.err }

// preferSetupError returns the setupError in err if there is one, and otherwise err. Peek reports
// every error of a dialer as an unreachable node, but this node was reached.
func preferSetupError(err error) error {
	if setup := (*setupError)(nil); errors.As(err, &setup) {
		return setup
	}
	return err
}
