package client

// This file parses the addresses that users type, and classifies those that nodes advertise.

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/memberlist/memberlist"
)

// DefaultPort is the port of the presets.
const DefaultPort = "7946"

// ParseTarget splits "[name/]address" into the name and the address with its port. It does not
// resolve the address or connect to it.
//
// The commands must accept the same addresses as the library, and reject the others with the same
// errors. The library does not export its parser, and cannot move it to an internal package,
// because such an import does not resolve when it replaces hashicorp/memberlist. ParseTarget
// therefore calls Peek with a dialer that records the parsed address and fails.
func ParseTarget(target string) (name, addr string, err error) {
	errParsed := errors.New("address parsed")
	record := func(_ context.Context, at string) (net.Conn, error) {
		addr = at
		return nil, errParsed
	}
	_, err = memberlist.Peek(context.Background(), target, memberlist.PeekOptions{Dial: record})
	if errors.Is(err, errParsed) {
		err = nil
	}
	name, _ = SplitName(target)
	return name, addr, err
}

// SplitName splits "name/address" into its two parts. The name is optional.
func SplitName(target string) (name, rest string) {
	if before, after, ok := strings.Cut(target, "/"); ok && !strings.Contains(target, "://") {
		return strings.TrimSpace(before), strings.TrimSpace(after)
	}
	return "", target
}

// withPort adds the default port to an address that has none.
func withPort(addr string) string {
	addr = strings.TrimSpace(addr)
	if _, _, err := net.SplitHostPort(addr); err == nil {
		return addr
	}
	return net.JoinHostPort(strings.Trim(addr, "[]"), DefaultPort)
}

// IsLocalAddr reports whether addr is reachable only from its own host.
func IsLocalAddr(addr string) bool {
	at, err := netip.ParseAddrPort(addr)
	return err == nil && (at.Addr().IsLoopback() || at.Addr().IsUnspecified() || at.Addr().IsLinkLocalUnicast())
}

// HostAddrs holds the addresses of a host's network interfaces.
type HostAddrs []net.Addr

// OwnAddrs returns the addresses of this host, or none if they cannot be determined.
func OwnAddrs() HostAddrs {
	addrs, _ := net.InterfaceAddrs()
	return addrs
}

// HasRoutable reports whether the IP address in addr belongs to the host, and is not a local
// address, which every host has.
func (h HostAddrs) HasRoutable(addr string) bool {
	at, err := netip.ParseAddrPort(addr)
	return err == nil && !IsLocalAddr(addr) && slices.ContainsFunc(h, func(addr net.Addr) bool {
		own, ok := addr.(*net.IPNet)
		return ok && own.IP.Equal(at.Addr().AsSlice())
	})
}
