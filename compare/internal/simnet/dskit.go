package simnet

// This file models the TCP transport of github.com/grafana/dskit/kv/memberlist with its default
// settings, as of commit de1ec7541c44.

import (
	"bytes"
	"io"
	"net"
	"time"
)

const (
	numDskitWriters     = 3
	dskitAcquireTimeout = 250 * time.Millisecond
	dskitDialTimeout    = 2 * time.Second
	dskitWriteTimeout   = 5 * time.Second
)

type dskit struct {
	demultiplexer
	dialer   StreamsOnly
	handover chan queuedPacket // unbuffered, so a send succeeds only if a writer is idle
}

// NewDskit returns a carrier in which three writers open a new connection for each packet. Send
// waits up to 250 ms for a writer and then drops the packet. It never reports a failure. Dial opens
// a connection of its own, and does not need a writer.
func NewDskit(e *Endpoint) Carrier {
	d := &dskit{
		demultiplexer: newDemultiplexer(e),
		dialer:        StreamsOnly{e},
		handover:      make(chan queuedPacket),
	}
	go d.serve(d.readPacket)
	for range numDskitWriters {
		go d.runWriter()
	}
	return d
}

func (d *dskit) Dial(to string, timeout time.Duration) (net.Conn, error) {
	return d.dialer.Dial(to, timeout)
}

func (d *dskit) Send(packet []byte, to string) (time.Time, error) {
	select {
	case d.handover <- queuedPacket{bytes.Clone(packet), to}:
	case <-time.After(dskitAcquireTimeout):
		d.endpoint.count(Traffic{Dropped: 1})
	case <-d.endpoint.done:
		return time.Time{}, net.ErrClosed
	}
	return time.Now(), nil
}

func (d *dskit) runWriter() {
	for {
		select {
		case p := <-d.handover:
			if err := d.write(p); err != nil {
				d.endpoint.count(Traffic{Failed: 1})
			}
		case <-d.endpoint.done:
			return
		}
	}
}

func (d *dskit) write(p queuedPacket) error {
	conn, err := d.endpoint.Dial(p.to, dskitDialTimeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetWriteDeadline(time.Now().Add(dskitWriteTimeout))
	_, err = conn.Write(append([]byte{carriesPacket}, p.buf...))
	return err
}

func (d *dskit) readPacket(conn net.Conn) {
	if buf, err := io.ReadAll(conn); err == nil {
		d.endpoint.deliverCarried(buf, advertisedAddr(conn.RemoteAddr().String()))
	}
}

// advertisedAddr is the source of a packet. dskit reports the address that the sender advertises,
// in a type of its own.
type advertisedAddr string

func (advertisedAddr) Network() string  { return "tcp" }
func (a advertisedAddr) String() string { return string(a) }
