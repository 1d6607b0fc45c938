//go:build !linux

package memberlist

// This file contains the portable counterparts of the functions in the *_linux.go files.

import (
	"net"
	"net/netip"
)

// newDatagramIO returns the portable datagramIO, because batched I/O is implemented only on Linux.
func newDatagramIO(conn *net.UDPConn) (datagramIO, error) {
	return &plainIO{conn: conn}, nil
}

// allowFragmentation does nothing, because other systems allow fragmentation by default.
func allowFragmentation(*net.UDPConn) {}

// forceBufferSizes does nothing on this platform and returns false.
func forceBufferSizes(*net.UDPConn) bool { return false }

// interfaceAddrs returns the addresses of the host's interfaces that are up, in the order in which
// the system lists them.
func interfaceAddrs() (own []interfaceAddr, err error) {
	links, err := net.Interfaces()
	for _, link := range links {
		addrs, _ := link.Addrs() // empty if the interface has just disappeared
		for _, addr := range addrs {
			if prefix, err := netip.ParsePrefix(addr.String()); err == nil && link.Flags&net.FlagUp != 0 {
				own = append(own, interfaceAddr{Prefix: prefix, ifIndex: link.Index})
			}
		}
	}
	return own, err
}
