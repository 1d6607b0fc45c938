package main

// This file tests the advice for a tunnel whose far end has failed. Its local end still accepts
// every connection.

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/advice"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/testcert"
)

// contactingCommands returns a command line for each command that sends requests to addr.
func contactingCommands(addr string) [][]string {
	return [][]string{
		{"members", addr}, {"why", addr}, {"watch", addr}, {"doctor", addr}, {"ping", addr},
		{"diff", addr, addr}, {"forget", addr, "x"},
	}
}

func TestTunnelIsNamedIfConnectionEnds(t *testing.T) {
	t.Parallel()
	ca, cert, key := testcert.Write(t)
	for name, flags := range map[string][]string{
		"plain": nil,
		"TLS":   {"-tls-ca", ca, "-tls-cert", cert, "-tls-key", key},
		"dskit": {"-transport", "dskit"},
		"ckit":  {"-transport", "ckit"},
	} {
		for _, resets := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, reset %t", name, resets), func(t *testing.T) {
				t.Parallel()
				for _, args := range contactingCommands(startDeadTunnel(t, resets)) {
					out, stderr, _ := runCLI(t, slices.Concat(args, flags, []string{"-timeout", "1s"})...)
					require.Equal(t, 1, strings.Count(out+stderr, advice.Tunnel), "%s: %s", args[0], out+stderr)
				}
			})
		}
	}
}

// At another host's address, a hung process is much likelier than a tunnel.
func TestTunnelIsNamedAfterTimeoutOnlyAtLoopback(t *testing.T) {
	for host, numMentions := range map[string]int{"127.0.0.1": 1, "::1": 1, "192.0.2.1": 0, "169.254.7.1": 0} {
		inVirtualTime(t, func(t *testing.T, n *testNetwork) {
			_, port, _ := net.SplitHostPort(n.unresponsiveAddr())
			for _, args := range contactingCommands(net.JoinHostPort(host, port)) {
				out, stderr, _ := n.runCLI(args...)
				out += stderr
				require.Contains(t, out, "hung or stopped", args)
				require.Equal(t, numMentions, strings.Count(out, advice.Tunnel), "%v: %s", args, out)
				require.Equal(t, numMentions == 0, strings.Contains(out, "its host"), "%v: %s", args, out)
			}
		})
	}
}

// loopbackConn is a connection that has led to a loopback address.
type loopbackConn struct{ net.Conn }

func (loopbackConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv6loopback, Port: 7946} }

func TestTunnelIsNamedIfHostNameLeadsToLoopback(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		tunnel := n.unresponsiveAddr()
		env := n.environment()
		dial := env.Dial
		env.Dial = func(ctx context.Context, _ string) (net.Conn, error) {
			conn, err := dial(ctx, tunnel)
			return loopbackConn{conn}, err
		}
		out, _ := runIn(t, env, "members", "a/node.example")
		require.Contains(t, out, advice.Tunnel)
	})
}
