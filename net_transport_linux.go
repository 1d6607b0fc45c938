package memberlist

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

	// maxSingleReads is the number of datagrams in a row that are read one by one, before the next ones are
	// read in batches, which needs a megabyte of buffers.
	maxSingleReads = 2

	// maxMmsgFailures is how many refused calls in a row mean that the system refuses them all. A single
	// refusal can be due to a full queue or a limit of the firewall.
	maxMmsgFailures = 8
)

// batchIO reads and writes datagrams with recvmmsg and sendmmsg, which is several times as fast
// under load as one system call per datagram. Where a sandbox refuses these calls, it falls back to
// plainIO. It borrows buffers only while it reads, so an idle socket does not hold any.
//
// The socket is non-blocking, so the calls are made without notifying the Go scheduler. In an idle
// process, that notification wakes the runtime's monitor thread, which costs more than the packet.
type batchIO struct {
	plain            plainIO
	raw              syscall.RawConn
	ipv6             bool         // the socket's address family
	numWriteFailures atomic.Int32 // in a row

	// Only the goroutine that receives uses these fields.
	tryRead         func(fd uintptr) bool // read, bound once
	received        *mmsgCall             // the result of read
	numReadFailures int                   // in a row
	numReads        int                   // reads since there was nothing to read
}

// newDatagramIO returns the best datagramIO of the platform.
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

// read sets b.received, or reports false if it has to be called again when the socket is readable.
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
		call.datagrams[i] = datagram{buf: call.buffers[i][:call.headers[i].length], from: call.sender(i, fd), receivedAt: now}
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

// sendSome sends the first datagrams of a batch, at least one, and returns their number. It leaves
// failures to package net, which tries again and describes the error, and also addresses with a zone.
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

// mmsgCall holds the arguments and the result of one call of recvmmsg or sendmmsg. UDP segmentation
// offload would be faster for many datagrams to one address, but a node sends to different ones.
type mmsgCall struct {
	numAdded, numDone int // datagrams that were added, and that were transferred
	errno             syscall.Errno
	tryWrite          func(fd uintptr) bool // bound once

	headers   [mmsgBatchSize]mmsghdr
	vectors   [mmsgBatchSize]unix.Iovec
	addresses [mmsgBatchSize]unix.RawSockaddrInet6 // large enough for IPv4 too

	buffers   [mmsgBatchSize]*[readBufferSize]byte // only for reading, from datagramBuffers
	datagrams [mmsgBatchSize]datagram              // only for reading
}

// mmsghdr is the struct of that name in recvmmsg(2).
type mmsghdr struct {
	unix.Msghdr
	length uint32
}

var mmsgCalls = sync.Pool{New: func() any {
	c := new(mmsgCall)
	c.tryWrite = func(fd uintptr) bool { return c.invoke(unix.SYS_SENDMMSG, fd) }
	return c
}}

// add adds a datagram whose address, of addressLen bytes, is the next element of c.addresses.
func (c *mmsgCall) add(buf []byte, addressLen uint32) {
	i := c.numAdded
	c.numAdded++
	c.vectors[i].Base = unsafe.SliceData(buf)
	c.vectors[i].SetLen(len(buf))
	c.headers[i].Msghdr = unix.Msghdr{Name: (*byte)(unsafe.Pointer(&c.addresses[i])), Namelen: addressLen, Iov: &c.vectors[i], Iovlen: 1}
}

// addOutgoing adds a datagram to send. An IPv6 socket takes IPv4 addresses in their mapped form.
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

// invoke makes the system call, and reports false if the socket is not ready.
func (c *mmsgCall) invoke(trap, fd uintptr) bool {
	n, _, errno := unix.RawSyscall6(trap, fd, uintptr(unsafe.Pointer(&c.headers)), uintptr(c.numAdded), unix.MSG_DONTWAIT, 0, 0)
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

func asInet4(address *unix.RawSockaddrInet6) *unix.RawSockaddrInet4 {
	return (*unix.RawSockaddrInet4)(unsafe.Pointer(address))
}

// networkOrder converts a port between the byte orders of the machine and the network.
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

// allowFragmentation lets routers fragment IPv4 packets that are too long for the next network. By default, the system
// forbids that for packets that are short enough for the known path, and they vanish in a tunnel if the message that tells
// of its length does not arrive. Routers never fragment IPv6 packets.
func allowFragmentation(conn *net.UDPConn) {
	setSocketOption(conn, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DONT)
}

// forceBufferSizes enlarges the buffers of a socket beyond net.core.rmem_max and net.core.wmem_max. The system allows this
// to processes with CAP_NET_ADMIN. forceBufferSizes reports whether it did. If not, the buffers do not change.
func forceBufferSizes(conn *net.UDPConn) bool {
	return setSocketOption(conn, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, socketBufferSize) &&
		setSocketOption(conn, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, socketBufferSize)
}

// setSocketOption sets an option of a socket, and reports whether the system has accepted it.
func setSocketOption(conn *net.UDPConn, level, option, value int) (ok bool) {
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { ok = unix.SetsockoptInt(int(fd), level, option, value) == nil })
	}
	return ok
}
