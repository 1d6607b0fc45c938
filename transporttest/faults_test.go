package transporttest

// This file checks that the suite detects faulty transports.

import (
	"bytes"
	"net"
	"os"
	"os/exec"
	"sync/atomic"
	"testing"
	"time"
)

// faultEnv names the environment variable that makes the test binary run the suite on a transport
// with the given fault.
const faultEnv = "TRANSPORTTEST_FAULT"

// faultyTransport is a correct transport, except for the faults that its non-zero fields inject.
type faultyTransport struct {
	*memoryTransport
	write    func(b []byte)
	deliver  func(*memoryPacket)
	sent     func(time.Time) time.Time
	dial     func(net.Conn) net.Conn
	shutdown func()
	channel  bool // PacketCh returns a new channel on each call

	packets chan *memoryPacket
	ended   chan struct{}
	once    atomic.Bool
}

// start starts the goroutine that forwards received packets to PacketCh, passing each to deliver
// first. It returns w.
func (w *faultyTransport) start() *faultyTransport {
	w.packets, w.ended = make(chan *memoryPacket), make(chan struct{})
	go func() {
		for {
			select {
			case p := <-w.memoryTransport.PacketCh():
				if w.deliver != nil {
					w.deliver(p)
				}
				select {
				case w.packets <- p:
				case <-w.ended:
					return
				}
			case <-w.ended:
				return
			}
		}
	}()
	return w
}

func (w *faultyTransport) PacketCh() <-chan *memoryPacket {
	if w.channel {
		return make(chan *memoryPacket)
	}
	return w.packets
}

func (w *faultyTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	at, err := w.memoryTransport.WriteTo(b, addr)
	if w.write != nil {
		w.write(b)
	}
	if w.sent != nil {
		at = w.sent(at)
	}
	return at, err
}

func (w *faultyTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	conn, err := w.memoryTransport.DialTimeout(addr, timeout)
	if err == nil && w.dial != nil {
		conn = w.dial(conn)
	}
	return conn, err
}

func (w *faultyTransport) Shutdown() error {
	if w.once.CompareAndSwap(false, true) {
		close(w.ended)
	}
	if w.shutdown != nil {
		w.shutdown()
	}
	return w.memoryTransport.Shutdown()
}

// noDeadlineConn is a connection that does not support deadlines.
type noDeadlineConn struct{ net.Conn }

func (c noDeadlineConn) SetDeadline(time.Time) error { return os.ErrNoDeadline }

// faults lists transport faults, each with the test that must detect it.
var faults = map[string]struct {
	test string
	make func(*faultyTransport)
}{
	"receiver shares one buffer": {"PacketBufferBelongsToReceiver", func(w *faultyTransport) {
		shared := make([]byte, 1<<16)
		w.deliver = func(p *memoryPacket) { p.Buf = shared[:copy(shared, p.Buf)] }
	}},
	"packets lose their last byte": {"PacketsArriveWhole", func(w *faultyTransport) {
		w.deliver = func(p *memoryPacket) { p.Buf = p.Buf[:max(0, len(p.Buf)-1)] }
	}},
	"sender's bytes are changed": {"PacketBufferOfSenderIsNotChanged", func(w *faultyTransport) { w.write = func(b []byte) { clear(b) } }},
	"packets have no sender":     {"PacketTellsWhereToAnswer", func(w *faultyTransport) { w.deliver = func(p *memoryPacket) { p.From = nil } }},
	"packets have no timestamp":  {"TimesEncloseTheRoundTrip", func(w *faultyTransport) { w.deliver = func(p *memoryPacket) { p.Timestamp = time.Time{} } }},
	"send time is in the future": {"TimesEncloseTheRoundTrip", func(w *faultyTransport) { w.sent = func(t time.Time) time.Time { return t.Add(time.Hour) } }},
	"PacketCh changes":           {"ChannelsAreAlwaysTheSame", func(w *faultyTransport) { w.channel = true }},
	"streams reject deadlines":   {"StreamHonoursDeadlines", func(w *faultyTransport) { w.dial = func(c net.Conn) net.Conn { return noDeadlineConn{c} } }},
	"a goroutine leaks":          {"AdvertisedAddressIsStable", func(w *faultyTransport) { w.shutdown = func() { go func() { select {} }() } }},
	"Shutdown never returns":     {"AdvertisedAddressIsStable", func(w *faultyTransport) { w.shutdown = func() { select {} } }},
}

// Each fault must fail its test, or a passing suite would prove nothing.
func TestSuiteDetectsFaults(t *testing.T) {
	for name, fault := range faults {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cmd := exec.Command(os.Args[0], "-test.run=^TestTransportWithFault$/^"+fault.test+"$")
			cmd.Env = append(os.Environ(), faultEnv+"="+name)
			out, err := cmd.CombinedOutput()
			if err == nil {
				t.Fatalf("the suite did not detect the fault:\n%s", out)
			}
			if !bytes.Contains(out, []byte("--- FAIL: TestTransportWithFault/"+fault.test)) {
				t.Fatalf("another test failed:\n%s", out)
			}
		})
	}
}

// TestTransportWithFault runs the suite on a transport with the fault that faultEnv selects. If the
// variable is not set, the transport is wrapped but has no fault.
func TestTransportWithFault(t *testing.T) {
	fault := faults[os.Getenv(faultEnv)]
	if fault.make != nil { // lost data never arrives, so a shorter timeout is enough
		defer func(usual time.Duration) { waitTimeout = usual }(waitTimeout)
		waitTimeout = 500 * time.Millisecond
	}
	Run(t, func(*testing.T) (a, b *faultyTransport) {
		var network memoryNetwork
		var pair []*faultyTransport
		for range 2 {
			w := &faultyTransport{memoryTransport: network.open()}
			if fault.make != nil {
				fault.make(w)
			}
			pair = append(pair, w.start())
		}
		return pair[0], pair[1]
	})
}
