package memberlist

// This file lists the host's interface addresses on Linux, using netlink. See platform_other.go for
// the other platforms.

import (
	"encoding/binary"
	"net"
	"net/netip"
	"syscall"

	"golang.org/x/sys/unix"
)

// interfaceAddrs returns the addresses of the host's interfaces that are up, in the order in which
// the system lists them. It fetches them all with one netlink request. Package net makes one
// request per interface, which takes seconds on a host with thousands of interfaces.
func interfaceAddrs() (own []interfaceAddr, err error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	isUp := make(map[int]bool, len(links))
	for _, link := range links {
		isUp[link.Index] = link.Flags&net.FlagUp != 0
	}
	table, err := syscall.NetlinkRIB(unix.RTM_GETADDR, unix.AF_UNSPEC)
	if err != nil {
		return nil, err
	}
	messages, err := syscall.ParseNetlinkMessage(table)
	for i := range messages {
		attributes, err := syscall.ParseNetlinkRouteAttr(&messages[i])
		if messages[i].Header.Type != unix.RTM_NEWADDR || err != nil {
			continue
		}
		// The data starts with struct ifaddrmsg: family, prefix length, flags, scope and interface
		// index.
		data := messages[i].Data
		var addr netip.Addr
		for _, a := range attributes {
			// If IFA_LOCAL is present, IFA_ADDRESS is the address of the other end of the link.
			if a.Attr.Type == unix.IFA_LOCAL || (a.Attr.Type == unix.IFA_ADDRESS && !addr.IsValid()) {
				addr, _ = netip.AddrFromSlice(a.Value)
			}
		}
		link := int(binary.NativeEndian.Uint32(data[4:]))
		flags := data[2]
		if addr.IsValid() && isUp[link] && flags&unix.IFA_F_DADFAILED == 0 {
			own = append(own, interfaceAddr{
				Prefix:    netip.PrefixFrom(addr, int(data[1])),
				ifIndex:   link,
				temporary: addr.Is6() && flags&(unix.IFA_F_TEMPORARY|unix.IFA_F_DEPRECATED) != 0,
				// An optimistic address can be used during detection (RFC 4429).
				tentative: flags&unix.IFA_F_TENTATIVE != 0 && flags&unix.IFA_F_OPTIMISTIC == 0,
			})
		}
	}
	return own, err
}
