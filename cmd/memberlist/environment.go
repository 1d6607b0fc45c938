package main

// This file defines what the commands need from the host, so that tests can run them on an
// in-memory network in virtual time.

import (
	"context"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"runtime"
	"time"

	"github.com/memberlist/memberlist"
)

// dialer opens a TCP connection.
type dialer = func(ctx context.Context, addr string) (net.Conn, error)

// environment is the network and the random source of one invocation.
type environment struct {
	dial     dialer
	resolver *net.Resolver // looks up SRV records and the addresses of host names
	// openPingTransport opens the transport for pings to nodes that do not use TLS.
	openPingTransport func() (memberlist.NodeAwareTransport, error)
	// refusalDelay is how long dial keeps retrying before it reports a refused connection.
	refusalDelay time.Duration
	random       *rand.Rand // samples the members; not safe for concurrent use
}

// windowsRefusalDelay is how long Windows retransmits a SYN that another host has reset.
const windowsRefusalDelay = 2 * time.Second

// hostEnvironment returns the environment of the operating system.
func hostEnvironment() environment {
	var refusalDelay time.Duration
	if runtime.GOOS == "windows" {
		refusalDelay = windowsRefusalDelay
	}
	return environment{
		refusalDelay: refusalDelay,
		resolver:     net.DefaultResolver,
		dial: func(ctx context.Context, addr string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		},
		openPingTransport: func() (memberlist.NodeAwareTransport, error) {
			return memberlist.NewNetTransport(&memberlist.NetTransportConfig{
				BindAddrs: []string{""}, Logger: log.New(io.Discard, "", 0),
			})
		},
		random: rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64())),
	}
}
