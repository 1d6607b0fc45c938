package main

// This file defines what the commands need from the host, so that tests can run them on an
// in-memory network in virtual time.

import (
	"context"
	"io"
	"log"
	"math/rand/v2"
	"net"

	"github.com/memberlist/memberlist"
)

// dialer opens a TCP connection.
type dialer = func(ctx context.Context, addr string) (net.Conn, error)

// environment is the network and the random source of one invocation.
type environment struct {
	dial dialer
	// openPingTransport opens the transport for pings to nodes that do not use TLS.
	openPingTransport func() (memberlist.NodeAwareTransport, error)
	random            *rand.Rand // samples the members; not safe for concurrent use
}

// hostEnvironment returns the environment of the operating system.
func hostEnvironment() environment {
	return environment{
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
