package memberlist

// This file lists the host's interface addresses on Linux, using netlink. See platform_other.go for
// the other platforms.

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// errDumpInterrupted accompanies a list that may lack an address that the host still has.
var errDumpInterrupted = errors.New("the addresses kept changing while they were being listed")

// maxDumpAttempts limits how often readNetlinkDump requests a table that keeps changing.
const maxDumpAttempts = 3

// readNetlinkDump calls dump for one of the kernel's tables, and parses the result. The kernel sends
// a large table in parts, and can skip an entry if the table changes between two parts. It then sets
// NLM_F_DUMP_INTR on any one of the messages, and readNetlinkDump starts again. If every attempt is
// interrupted, it returns the last messages together with errDumpInterrupted.
func readNetlinkDump(dump func() ([]byte, error)) (messages []syscall.NetlinkMessage, err error) {
	isInterrupted := func(m syscall.NetlinkMessage) bool { return m.Header.Flags&unix.NLM_F_DUMP_INTR != 0 }
	for range maxDumpAttempts {
		table, err := dump()
		if err != nil {
			return nil, err
		}
		messages, err = syscall.ParseNetlinkMessage(table)
		if !slices.ContainsFunc(messages, isInterrupted) {
			return messages, err
		}
	}
	return messages, errDumpInterrupted
}

// interfaceAddrs returns the addresses of the host's interfaces that are up, in the order in which
// the system lists them. If it also returns an error, the list may be incomplete.
//
// It fetches all addresses with one netlink request. Package net makes one request per interface,
// which takes seconds on a host with thousands of interfaces.
func interfaceAddrs() (own []interfaceAddr, err error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	isUp := make(map[int]bool, len(links))
	for _, link := range links {
		isUp[link.Index] = link.Flags&net.FlagUp != 0
	}
	messages, err := readNetlinkDump(func() ([]byte, error) {
		return syscall.NetlinkRIB(unix.RTM_GETADDR, unix.AF_UNSPEC)
	})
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
