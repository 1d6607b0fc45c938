package memberlist

import (
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"
)

const (
	// batchSize is the maximum number of datagrams that one system call reads or writes.
	batchSize = 16

	// burst is the number of datagrams in a row that are read one by one, before the next ones are read in batches,
	// which needs a megabyte of buffers.
	burst = 2

	// refusals is how many refused calls in a row mean that the system refuses them all. A single one can be due to a
	// full queue or a limit of the firewall.
	refusals = 8
)

// batchIO reads and writes many datagrams per system call (recvmmsg, sendmmsg), which is several times as fast under
// load. Some sandboxes and systems refuse these calls. Then it goes on with plainIO. It borrows buffers only when there
// is something to read, so an idle socket needs no memory for them.
type batchIO struct {
	plain         plainIO
	conn          *ipv4.PacketConn // also for IPv6, since the calls are the same
	writesRefused atomic.Int32     // in a row

	// Only the goroutine that receives uses these fields.
	raw          syscall.RawConn
	readable     func(fd uintptr) bool // pollNow, bound once
	readsRefused int                   // in a row
	poll         [1]unix.PollFd
	waiting      bool
	streak       int // reads since there was nothing to read
}

// newDatagramIO returns the best datagramIO of the platform.
func newDatagramIO(conn *net.UDPConn) (datagramIO, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	b := &batchIO{plain: plainIO{conn: conn}, conn: ipv4.NewPacketConn(conn), raw: raw}
	b.readable = b.pollNow
	return b, nil
}

func (b *batchIO) receive(handle func([]datagram)) error {
	if err := b.raw.Read(b.readable); err != nil {
		return err
	}
	if b.streak++; b.streak <= burst || b.readsRefused >= refusals {
		return b.plain.receive(handle)
	}
	batch := readBatches.Get().(*readBatch)
	defer readBatches.Put(batch)
	n, err := b.conn.ReadBatch(batch.messages[:], 0)
	if err != nil {
		b.readsRefused++
		return b.plain.receive(handle) // returns the error if it is another one
	}
	b.readsRefused = 0
	now := time.Now()
	for i, m := range batch.messages[:n] {
		batch.datagrams[i] = datagram{buf: m.Buffers[0][:m.N], from: addrPortFrom(m.Addr), at: now}
	}
	handle(batch.datagrams[:n])
	return nil
}

// pollNow reports whether there is something to read. If not, it is called again when there is.
func (b *batchIO) pollNow(fd uintptr) bool {
	if b.waiting {
		b.waiting = false
		return true
	}
	b.poll[0] = unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}
	n, err := unix.Poll(b.poll[:], 0)
	if b.waiting = n == 0 && err == nil; b.waiting {
		b.streak = 0
	}
	return !b.waiting
}

// readBatch is the memory for one call of ReadBatch.
type readBatch struct {
	messages  [batchSize]ipv4.Message
	datagrams [batchSize]datagram
}

var readBatches = sync.Pool{New: func() any {
	batch := new(readBatch)
	for i := range batch.messages {
		batch.messages[i].Buffers = [][]byte{make([]byte, readBufferSize)}
	}
	return batch
}}

// writeBatch is the memory for calls of WriteBatch. UDP segmentation offload would be faster for many datagrams of one
// length to one address, but a node sends its datagrams to different ones.
type writeBatch struct {
	messages [batchSize]ipv4.Message
	buffers  [batchSize][1][]byte
	to       [batchSize]net.UDPAddr
	ips      [batchSize][16]byte
}

var writeBatches = sync.Pool{New: func() any { return new(writeBatch) }}

func (b *batchIO) send(batch []outDatagram) {
	if len(batch) == 1 || b.writesRefused.Load() >= refusals {
		b.plain.send(batch)
		return
	}
	w := writeBatches.Get().(*writeBatch)
	defer writeBatches.Put(w)
	defer clear(w.buffers[:]) // the references to what was sent
	for len(batch) > 0 {
		n, err := b.conn.WriteBatch(w.fill(batch), 0)
		if err != nil {
			// The error is that of the first datagram, unless that can be sent alone.
			n = 1
			b.plain.send(batch[:n])
			if batch[0].err == nil {
				b.writesRefused.Add(1)
			}
		} else if b.writesRefused.Load() > 0 {
			b.writesRefused.Store(0)
		}
		batch = batch[n:]
	}
}

// fill returns messages for as many datagrams as there is room for.
func (w *writeBatch) fill(batch []outDatagram) []ipv4.Message {
	n := min(len(batch), batchSize)
	for i, d := range batch[:n] {
		w.messages[i].Buffers, w.messages[i].Addr = w.buffers[i][:], &w.to[i]
		w.buffers[i][0] = d.buf
		w.to[i] = net.UDPAddr{Port: int(d.to.Port()), Zone: d.to.Addr().Zone()}
		if d.to.IsValid() { // otherwise sending fails
			w.ips[i] = d.to.Addr().As16()
			w.to[i].IP = w.ips[i][:]
		}
	}
	return w.messages[:n]
}

// permitFragments lets routers fragment IPv4 packets that are too long for the next network. By default, the system
// forbids that for packets that are short enough for the known path, and they vanish in a tunnel if the message that tells
// of its length does not arrive. Routers never fragment IPv6 packets.
func permitFragments(conn *net.UDPConn) {
	setOption(conn, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DONT)
}

// forceBuffers enlarges the buffers of a socket beyond net.core.rmem_max and net.core.wmem_max. The system allows this
// to processes with CAP_NET_ADMIN. forceBuffers reports whether it did. If not, the buffers do not change.
func forceBuffers(conn *net.UDPConn) bool {
	return setOption(conn, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, socketBuffer) &&
		setOption(conn, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, socketBuffer)
}

// setOption sets an option of a socket, and reports whether the system has accepted it.
func setOption(conn *net.UDPConn, level, option, value int) (ok bool) {
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { ok = unix.SetsockoptInt(int(fd), level, option, value) == nil })
	}
	return ok
}
