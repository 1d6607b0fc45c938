// Package client reaches the nodes of a cluster from the outside. It does not read flags, print or
// diagnose anything.
//
// [New] builds a [Client] from plain [Options]. Each request then takes these steps:
//
//  1. Parse the target, and resolve its host name (address.go, dns.go).
//  2. Load the keys and certificates, if that has not happened yet (credentials.go).
//  3. Connect, to the same node as before if a host name has several addresses (dial.go), and
//     frame the stream for the application's transport (transport.go).
//  4. Send the request with each key in turn (request.go), or send a ping (ping.go).
//
// The functions in errors.go tell the caller which kind of failure an error stands for.
package client

import (
	"context"
	"crypto/tls"
	"io"
	"log"
	"net"
	"runtime"
	"sync"
	"time"

	"github.com/memberlist/memberlist"
)

// Options describe how to reach a cluster.
type Options struct {
	Label     string
	Transport Transport
	Timeout   time.Duration // how long to wait for a response; must be positive
	Keys      KeyOptions
	TLS       TLSOptions
}

// KeyOptions name the encryption keys. At most one of Key and File may be set.
type KeyOptions struct {
	Key        string // a key in base64 or hex
	File       string // a file or pipe with one key per line
	DefaultKey string // the key to use if neither Key nor File is set

	// ExpectsEncryption makes a node from StartNode log a warning if it has neither a key nor TLS.
	ExpectsEncryption bool
}

// TLSOptions name the certificates, and select how those of the nodes are verified.
type TLSOptions struct {
	CAFile         string // the trusted CA certificates; TLS is used only if this is set
	CertFile       string // the client's certificate
	KeyFile        string // the private key for CertFile
	ServerName     string // the name to verify instead of each node's own name
	AcceptsAnyName bool   // only the chain of a certificate is verified
}

// UsesTLS reports whether the nodes are reached over TLS.
func (o Options) UsesTLS() bool { return o.TLS.CAFile != "" }

// PacketsUseTCP reports whether packets, and therefore pings, travel over TCP as streams do.
func (o Options) PacketsUseTCP() bool { return o.UsesTLS() || o.Transport != TransportStandard }

// dialFunc opens a TCP connection.
type dialFunc = func(ctx context.Context, addr string) (net.Conn, error)

// Network is what a client needs from its host. Tests replace it with an in-memory network.
type Network struct {
	// Dial opens a TCP connection.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// Resolver looks up SRV records and the addresses of host names.
	Resolver *net.Resolver
	// OpenPingTransport opens the transport for pings to nodes that do not use TLS.
	OpenPingTransport func() (memberlist.NodeAwareTransport, error)
	// RefusalDelay is how long Dial keeps retrying before it reports a refused connection.
	RefusalDelay time.Duration
}

// WindowsRefusalDelay is how long Windows retransmits a SYN that another host has reset.
const WindowsRefusalDelay = 2 * time.Second

// HostNetwork returns the network of the operating system.
func HostNetwork() Network {
	network := Network{
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		},
		Resolver: net.DefaultResolver,
		OpenPingTransport: func() (memberlist.NodeAwareTransport, error) {
			return memberlist.NewNetTransport(&memberlist.NetTransportConfig{
				BindAddrs: []string{""}, Logger: log.New(io.Discard, "", 0),
			})
		},
	}
	if runtime.GOOS == "windows" {
		network.RefusalDelay = WindowsRefusalDelay
	}
	return network
}

// Client sends requests to nodes. Its methods are safe for concurrent use, unless they state
// otherwise.
type Client struct {
	options Options
	network Network
	dialer  sameNodeDialer

	// These functions read their files only once, because the files may be pipes.
	loadKeys func() (*memberlist.Keyring, error)
	loadTLS  func() (*tls.Config, error)

	checkedAddrs sync.Map // see streamDialer
}

// New returns a client. It does not read any file or use the network, so an invalid option is
// reported by the first request that needs it.
func New(network Network, options Options) *Client {
	return &Client{
		options:  options,
		network:  network,
		dialer:   sameNodeDialer{dialAny: network.Dial},
		loadKeys: sync.OnceValues(options.Keys.read),
		loadTLS:  sync.OnceValues(options.TLS.read),
	}
}

// Options returns the options from which the client was built.
func (c *Client) Options() Options { return c.options }

// RefusalDelay returns how long this host takes to report a refused connection.
func (c *Client) RefusalDelay() time.Duration { return c.network.RefusalDelay }
