package memberlist

import (
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAddressString(t *testing.T) {
	for want, a := range map[string]Address{
		"127.0.0.1:7946":       {Addr: "127.0.0.1:7946"},
		"one (127.0.0.1:7946)": {Addr: "127.0.0.1:7946", Name: "one"},
		"two ([::1]:7946)":     {Addr: "[::1]:7946", Name: "two"},
	} {
		require.Equal(t, want, a.String())
	}
}

// plainTransport records what it is asked for. It knows no names.
type plainTransport struct {
	Transport
	wrote, dialed string
}

func (p *plainTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	p.wrote = string(b) + " to " + addr
	return time.Unix(1, 0), nil
}

func (p *plainTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	p.dialed = addr + " within " + timeout.String()
	return nil, net.ErrClosed
}

func TestPlainTransportGetsAddressesOnly(t *testing.T) {
	plain := new(plainTransport)
	adapted := carrierOf(plain, servicesAlone(new(Config)))

	at, err := adapted.WriteToAddress([]byte("hello"), Address{Addr: "10.0.0.1:7946", Name: "one"})
	require.NoError(t, err)
	require.Equal(t, time.Unix(1, 0), at)
	require.Equal(t, "hello to 10.0.0.1:7946", plain.wrote)

	_, err = adapted.DialAddressTimeout(Address{Addr: "10.0.0.2:7946", Name: "two"}, time.Second)
	require.ErrorIs(t, err, net.ErrClosed)
	require.Equal(t, "10.0.0.2:7946 within 1s", plain.dialed)
}

// A transport that embeds a NetTransport has its unexported methods too. It is not taken
// for one, or what it adds would be passed by.
func TestTransportThatEmbedsANetTransportIsNotBypassed(t *testing.T) {
	type wrapper struct{ *NetTransport }
	embeds := wrapper{new(NetTransport)}
	require.NotEqual(t, carrier(embeds), carrierOf(embeds, services{}))
	require.Equal(t, carrier(embeds.NetTransport), carrierOf(embeds.NetTransport, services{}))
}

// Packets that wait together are handled together, a limited number at a time. None is lost or overtakes another.
func TestPacketsThatWaitTogetherArriveInOrder(t *testing.T) {
	const size = 2*maxBatch + 1
	waiting := make(chan *Packet, size)
	for i := range size {
		waiting <- &Packet{Buf: []byte{byte(i)}}
	}
	s := servicesAlone(new(Config))
	defer s.tasks.close()
	got := make(chan byte, size)
	node := &receiver{packets: func(batch []datagram) {
		for _, d := range batch {
			got <- d.buf[0]
		}
	}}
	require.NoError(t, carrierOf(&closedChannels{packets: waiting}, s).deliverTo(node))
	for i := range size {
		require.Equal(t, byte(i), <-got)
	}
}

// lockedTransport guards its channel with a lock, and holds that while it delivers.
type lockedTransport struct {
	closedChannels
	mu sync.Mutex
}

func (l *lockedTransport) PacketCh() <-chan *Packet {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.packets
}

func (l *lockedTransport) deliver(p *Packet) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.packets <- p
}

// A transport is asked for its channel when its node begins to read, and not for each packet.
func TestTransportMayHoldALockWhileItDelivers(t *testing.T) {
	s := servicesAlone(new(Config))
	defer s.tasks.close()
	const packets = 3 * maxBatch
	got := make(chan byte, packets)
	node := &receiver{packets: func(batch []datagram) {
		for _, d := range batch {
			got <- d.buf[0]
		}
	}}
	transport := &lockedTransport{closedChannels: closedChannels{packets: make(chan *Packet, 1)}}
	transport.deliver(&Packet{Buf: []byte{0}})
	require.NoError(t, carrierOf(transport, s).deliverTo(node))
	for len(got) == 0 { // now the channel is being read
		time.Sleep(time.Millisecond)
	}
	time.Sleep(10 * time.Millisecond)
	go func() {
		for i := 1; i < packets; i++ {
			transport.deliver(&Packet{Buf: []byte{byte(i)}})
		}
	}()
	for i := range packets {
		select {
		case number := <-got:
			require.Equal(t, byte(i), number)
		case <-time.After(10 * time.Second):
			t.Fatalf("packet %d does not arrive", i)
		}
	}
}

// In a flood the program has time to handle the messages between two packets, also if these are handled together.
func TestPacketsThatWaitTogetherOverflowNoShortQueue(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	bubble(t, func(t *testing.T) {
		var heard atomic.Int32
		m := newMesh(t).node("node", func(cfg *Config) {
			cfg.HandoffQueueDepth = maxBatch / 2
			cfg.Delegate = &hooks{msg: func([]byte) { heard.Add(1) }}
		})
		packets := m.transport.(*transportAdapter).Transport.(*MockTransport).packets
		for range 4 * maxBatch {
			packets <- &Packet{Buf: []byte{byte(userMsg), 1}}
		}
		synctest.Wait()
		require.EqualValues(t, 4*maxBatch, heard.Load())
	})
}
