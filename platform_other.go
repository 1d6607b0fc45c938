//go:build !linux

package memberlist

import (
	"net"
	"net/netip"
)

// newDatagramIO returns the best datagramIO of the platform.
func newDatagramIO(conn *net.UDPConn) (datagramIO, error) {
	return &plainIO{conn: conn}, nil
}

// allowFragmentation does nothing: other systems permit it.
func allowFragmentation(*net.UDPConn) {}

// forceBufferSizes does nothing on this platform.
func forceBufferSizes(*net.UDPConn) bool { return false }

// interfaceAddrs returns the addresses of this machine's interfaces that are up, in the order of the system.
func interfaceAddrs() (own []interfaceAddr, err error) {
	links, err := net.Interfaces()
	for _, link := range links {
		addrs, _ := link.Addrs() // none if it has just disappeared
		for _, addr := range addrs {
			if prefix, err := netip.ParsePrefix(addr.String()); err == nil && link.Flags&net.FlagUp != 0 {
				own = append(own, interfaceAddr{Prefix: prefix, ifIndex: link.Index})
			}
		}
	}
	return own, err
}

// newKernelAlarm returns a runtimeAlarm, because only Linux has a cheaper alarm.
func newKernelAlarm() alarm { return newRuntimeAlarm() }
