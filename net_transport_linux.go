package memberlist

// This file contains the Linux-specific parts of NetTransport: batched datagram I/O with recvmmsg
// and sendmmsg, and socket options. See platform_other.go for the other platforms.

import (
	"encoding/binary"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// mmsgBatchSize is the maximum number of datagrams that one system call reads or writes.
	mmsgBatchSize = 16

	// maxSingleReads is the number of consecutive datagrams that are read one at a time before
	// switching to batched reads, which need a megabyte of buffers.
	maxSingleReads = 2

	// maxMmsgFailures is the number of consecutive failures after which the system is assumed to
	// reject all recvmmsg or sendmmsg calls. A single failure can be caused by a full queue or a
	// firewall limit.
	maxMmsgFailures = 8
)

// batchIO reads and writes datagrams with recvmmsg and sendmmsg, which under load is several times
// as fast as one system call per datagram. If a sandbox rejects these calls, it falls back to
// plainIO. It borrows buffers only while it reads, so an idle socket does not hold any.
type batchIO struct {
	plain            plainIO
	raw              syscall.RawConn
	ipv6             bool         // whether the socket's address family is IPv6
	numWriteFailures atomic.Int32 // consecutive failures of sendmmsg

	// The following fields are used only by the receiving goroutine.
	tryRead         func(fd uintptr) bool // the method value b.read, created once
	received        *mmsgCall             // result of the latest read
	numReadFailures int                   // consecutive failures of recvmmsg
	numReads        int                   // reads since the socket was last empty
}

// newDatagramIO returns the most efficient datagramIO for this platform.
func newDatagramIO(conn *net.UDPConn) (datagramIO, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	b := &batchIO{plain: plainIO{conn: conn}, raw: raw, ipv6: isIPv6Socket(conn)}
	b.tryRead = b.read
	return b, nil
}

func (b *batchIO) receive(handle func([]datagram)) error {
	if b.numReadFailures >= maxMmsgFailures {
		return b.plain.receive(handle)
	}
	if err := b.raw.Read(b.tryRead); err != nil {
		return err
	}
	call := b.received
	b.received = nil
	defer call.release()
	if call.errno != 0 {
		b.numReadFailures++
		return b.plain.receive(handle) // returns the error if it persists
	}
	b.numReadFailures = 0
	handle(call.datagrams[:call.numDone])
	return nil
}

// read calls recvmmsg and stores the result in b.received. It returns false if no data is
// available, in which case it must be called again when the socket becomes readable.
func (b *batchIO) read(fd uintptr) bool {
	count := 1
	if b.numReads++; b.numReads > maxSingleReads {
		count = mmsgBatchSize
	}
	call := mmsgCalls.Get().(*mmsgCall)
	for i := range count {
		call.buffers[i] = datagramBuffers.Get().(*[readBufferSize]byte)
		call.add(call.buffers[i][:], unix.SizeofSockaddrInet6)
	}
	if !call.invoke(unix.SYS_RECVMMSG, fd) {
		call.release()
		b.numReads = 0
		return false
	}
	now := time.Now()
	for i := range call.numDone {
		call.datagrams[i] = datagram{
			buf: call.buffers[i][:call.headers[i].length], from: call.sender(i, fd), receivedAt: now,
		}
	}
	b.received = call
	return true
}

func (b *batchIO) send(batch []outDatagram) {
	for len(batch) > 0 {
		batch = batch[b.sendSome(batch):]
	}
}

func (b *batchIO) sendTo(buf []byte, to netip.AddrPort) error {
	one := [1]outDatagram{{buf: buf, to: to}}
	b.sendSome(one[:])
	return one[0].err
}

// sendSome sends one or more datagrams from the start of batch and returns their number. It leaves
// addresses with a zone to package net, and also datagrams that sendmmsg failed to send, so that
// package net retries them and produces a descriptive error.
func (b *batchIO) sendSome(batch []outDatagram) int {
	call := mmsgCalls.Get().(*mmsgCall)
	defer call.release()
	for _, d := range batch[:min(len(batch), mmsgBatchSize)] {
		if !d.to.IsValid() || d.to.Addr().Zone() != "" || b.numWriteFailures.Load() >= maxMmsgFailures {
			break
		}
		call.addOutgoing(d.buf, d.to, b.ipv6)
	}
	if call.numAdded > 0 && b.raw.Write(call.tryWrite) == nil && call.numDone > 0 {
		if b.numWriteFailures.Load() > 0 {
			b.numWriteFailures.Store(0)
		}
		return call.numDone
	}
	if batch[0].err = b.plain.sendTo(batch[0].buf, batch[0].to); batch[0].err == nil && call.errno != 0 {
		b.numWriteFailures.Add(1)
	}
	return 1
}

// mmsgCall holds the arguments and the result of one recvmmsg or sendmmsg call. UDP segmentation
// offload would be faster for many datagrams to one address, but a node sends to many different
// addresses.
type mmsgCall struct {
	numAdded, numDone int // datagrams added to the call, and datagrams transferred
	errno             syscall.Errno
	tryWrite          func(fd uintptr) bool // calls sendmmsg; created once

	headers   [mmsgBatchSize]mmsghdr
	vectors   [mmsgBatchSize]unix.Iovec
	addresses [mmsgBatchSize]unix.RawSockaddrInet6 // large enough for IPv4 too

	buffers   [mmsgBatchSize]*[readBufferSize]byte // used only for reading; from datagramBuffers
	datagrams [mmsgBatchSize]datagram              // used only for reading
}

// mmsghdr mirrors struct mmsghdr in recvmmsg(2).
type mmsghdr struct {
	unix.Msghdr
	length uint32
}

var mmsgCalls = sync.Pool{New: func() any {
	c := new(mmsgCall)
	c.tryWrite = func(fd uintptr) bool { return c.invoke(unix.SYS_SENDMMSG, fd) }
	return c
}}

// add adds a datagram to the call. Its address is the next element of c.addresses and is addressLen
// bytes long.
func (c *mmsgCall) add(buf []byte, addressLen uint32) {
	i := c.numAdded
	c.numAdded++
	c.vectors[i].Base = unsafe.SliceData(buf)
	c.vectors[i].SetLen(len(buf))
	c.headers[i].Msghdr = unix.Msghdr{
		Name: (*byte)(unsafe.Pointer(&c.addresses[i])), Namelen: addressLen, Iov: &c.vectors[i], Iovlen: 1,
	}
}

// addOutgoing adds a datagram to be sent. An IPv6 socket needs IPv4 addresses in IPv4-mapped form.
func (c *mmsgCall) addOutgoing(buf []byte, to netip.AddrPort, ipv6 bool) {
	address := &c.addresses[c.numAdded]
	if ip := to.Addr().Unmap(); ip.Is4() && !ipv6 {
		*asInet4(address) = unix.RawSockaddrInet4{Family: unix.AF_INET, Port: networkOrder(to.Port()), Addr: ip.As4()}
		c.add(buf, unix.SizeofSockaddrInet4)
	} else {
		*address = unix.RawSockaddrInet6{Family: unix.AF_INET6, Port: networkOrder(to.Port()), Addr: ip.As16()}
		c.add(buf, unix.SizeofSockaddrInet6)
	}
}

// invoke makes the system call. It returns false if the socket is not ready.
//
// The call never blocks, but must still go through the scheduler. In an idle process, that wakes
// the runtime's monitor thread, without which a computing callback is never preempted.
func (c *mmsgCall) invoke(trap, fd uintptr) bool {
	n, _, errno := unix.Syscall6(trap, fd,
		uintptr(unsafe.Pointer(&c.headers)), uintptr(c.numAdded), unix.MSG_DONTWAIT, 0, 0)
	if c.errno = errno; errno == 0 {
		c.numDone = int(n)
	}
	return errno != unix.EAGAIN
}

// sender returns the unmapped source address of a datagram that was read from the socket fd.
func (c *mmsgCall) sender(i int, fd uintptr) netip.AddrPort {
	address := &c.addresses[i]
	ip := netip.AddrFrom16(address.Addr).Unmap()
	if address.Family == unix.AF_INET {
		ip = netip.AddrFrom4(asInet4(address).Addr)
	} else if address.Scope_id != 0 {
		ip = ip.WithZone(interfaceName(fd, address.Scope_id))
	}
	return netip.AddrPortFrom(ip, networkOrder(address.Port))
}

// release returns c and its buffers to their pools.
func (c *mmsgCall) release() {
	for i, buf := range c.buffers[:c.numAdded] {
		if buf != nil {
			datagramBuffers.Put(buf)
		}
		c.buffers[i], c.vectors[i].Base, c.datagrams[i].buf = nil, nil, nil
	}
	c.numAdded, c.numDone, c.errno = 0, 0, 0
	mmsgCalls.Put(c)
}

// asInet4 reinterprets the storage of an IPv6 socket address as an IPv4 socket address.
func asInet4(address *unix.RawSockaddrInet6) *unix.RawSockaddrInet4 {
	return (*unix.RawSockaddrInet4)(unsafe.Pointer(address))
}

// networkOrder converts a port between host and network byte order.
func networkOrder(port uint16) uint16 {
	return binary.NativeEndian.Uint16([]byte{byte(port >> 8), byte(port)})
}

// interfaceName returns the name of a network interface or, like package net, its index in decimal
// if the name is unknown.
func interfaceName(fd uintptr, index uint32) string {
	var request unix.Ifreq
	request.SetUint32(index)
	if unix.IoctlIfreq(int(fd), unix.SIOCGIFNAME, &request) != nil {
		return strconv.FormatUint(uint64(index), 10)
	}
	return request.Name()
}

// allowFragmentation lets routers fragment IPv4 packets that exceed the next hop's MTU. By default,
// Linux sets the don't-fragment bit on packets that fit the known path MTU, and such packets vanish
// in a tunnel if the ICMP message that reports its MTU does not arrive. Routers never fragment IPv6
// packets.
func allowFragmentation(conn *net.UDPConn) {
	setSocketOption(conn, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DONT)
}

// forceBufferSizes enlarges a socket's buffers beyond net.core.rmem_max and net.core.wmem_max,
// which requires CAP_NET_ADMIN. It reports whether it succeeded. If it did not, the buffers are
// unchanged.
func forceBufferSizes(conn *net.UDPConn) bool {
	return setSocketOption(conn, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, socketBufferSize) &&
		setSocketOption(conn, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, socketBufferSize)
}

// setSocketOption sets an integer socket option and reports whether the system accepted it.
func setSocketOption(conn *net.UDPConn, level, option, value int) (ok bool) {
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { ok = unix.SetsockoptInt(int(fd), level, option, value) == nil })
	}
	return ok
}
