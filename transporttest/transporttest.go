// Package transporttest is a conformance suite for implementations of memberlist.Transport. To test
// a transport, call [Run]:
//
//	func TestTransport(t *testing.T) {
//		transporttest.Run(t, func(t *testing.T) (a, b memberlist.Transport) {
//			return newTransport(t), newTransport(t)
//		})
//	}
//
// The package does not import memberlist. It infers the types from the module that the application
// uses, so the same suite tests transports written for this library and for
// github.com/hashicorp/memberlist. It also works when a replace directive substitutes this library
// for that module. The import path is then github.com/hashicorp/memberlist/transporttest.
//
// The suite checks the behavior that the library relies on and that the interfaces document. It
// does not require a perfect network: packets may be lost, in which case the suite retransmits
// them, but they must not be corrupted, truncated or mixed with each other. The suite runs in real
// time and takes about a second.
package transporttest

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"reflect"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"time"
)

// waitTimeout is how long the suite waits for anything that must happen. Only the suite's own tests
// change it.
var waitTimeout = 30 * time.Second

const (
	// retransmitInterval is how long the suite waits for a packet before sending it again.
	retransmitInterval = 50 * time.Millisecond

	// packetSize is the size of the largest packet that the suite sends. By default, the library
	// expects packets of this size to arrive (Config.UDPBufferSize).
	packetSize = 1400
)

// Packet matches the type memberlist.Packet of either module.
type Packet interface {
	~struct {
		Buf       []byte
		From      net.Addr
		Timestamp time.Time
	}
}

// Transport matches the interface memberlist.Transport of either module, with packets of type P.
type Transport[P Packet] interface {
	PacketCh() <-chan *P
	commonMethods
}

// commonMethods lists the methods of a transport whose signatures use only built-in and standard
// library types.
type commonMethods interface {
	FinalAdvertiseAddr(ip string, port int) (net.IP, int, error)
	WriteTo(b []byte, addr string) (time.Time, error)
	DialTimeout(addr string, timeout time.Duration) (net.Conn, error)
	StreamCh() <-chan net.Conn
	Shutdown() error
}

// NewPair returns two transports that can reach each other at their advertised addresses and that
// nothing else uses. The suite calls it once per test, and shuts the transports down afterward.
type NewPair[T any] func(t *testing.T) (a, b T)

// Run runs the suite. Each test is a subtest of t and gets a new pair of transports. T is
// memberlist.Transport or a type that implements it. Both type arguments are inferred.
func Run[T Transport[P], P Packet](t *testing.T, newPair NewPair[T]) {
	for _, test := range []struct {
		name string
		run  func(t *testing.T, a, b *endpoint)
	}{
		{"AdvertisedAddressIsStable", testAdvertisedAddress},
		{"ChannelsAreAlwaysTheSame", testChannels},
		{"PacketsArriveWhole", testPacketsArriveWhole},
		{"PacketTellsWhereToAnswer", testReplyToSender},
		{"PacketBufferBelongsToReceiver", testPacketBufferBelongsToReceiver},
		{"PacketBufferOfSenderIsNotChanged", testSenderBufferIsNotChanged},
		{"TimesEncloseTheRoundTrip", testTimes},
		{"PacketsOfManySendersAreNotMixedUp", testConcurrentSenders},
		{"PacketsToItself", testPacketsToItself},
		{"StreamCarriesBytesBothWays", testStream},
		{"StreamEndsWhenTheOtherSideCloses", testStreamEnd},
		{"StreamHonoursDeadlines", testStreamDeadlines},
		{"ManyStreamsAtOnce", testManyStreams},
		{"DialGivesUp", testDialTimeout},
		{"NamesAreOptional", testNodeAware},
		{"IngestedPacketsAndStreamsArrive", testIngestion},
		{"ShutdownEndsEverything", testShutdown},
		{"ShutdownUnderLoad", testShutdownUnderLoad},
	} {
		t.Run(test.name, func(t *testing.T) {
			before := runtime.NumGoroutine()
			a, b := newPair(t)
			left, right := newEndpoint[P](t, "a", a), newEndpoint[P](t, "b", b)
			t.Cleanup(func() {
				left.shutdown(t)
				right.shutdown(t)
				checkGoroutines(t, before)
			})
			test.run(t, left, right)
		})
	}
}

// endpoint wraps a transport and reads its channels as the library does: with one goroutine per
// channel, until Shutdown has returned.
type endpoint struct {
	commonMethods
	name string
	addr string // the advertised address

	// packetCh returns the transport's packet channel.
	packetCh func() any
	// receive returns the next packet from the transport, or nil if until is closed first.
	receive func(until <-chan struct{}) *packet

	packets chan *packet // packets that the test has not read yet
	streams chan net.Conn

	stop    chan struct{}
	readers sync.WaitGroup
	once    sync.Once
}

// packet holds the content of a Packet in a type that this package can name.
type packet struct {
	Buf       []byte
	From      net.Addr
	Timestamp time.Time
}

func newEndpoint[P Packet](t *testing.T, name string, transport Transport[P]) *endpoint {
	t.Helper()
	ip, port, err := transport.FinalAdvertiseAddr("", 0)
	if err != nil {
		t.Fatalf("FinalAdvertiseAddr: %v", err)
	}
	e := &endpoint{
		commonMethods: transport,
		name:          name,
		addr:          net.JoinHostPort(ip.String(), strconv.Itoa(port)),
		packetCh:      func() any { return transport.PacketCh() },
		receive:       func(until <-chan struct{}) *packet { return receive(transport, until) },
		packets:       make(chan *packet, 4096),
		streams:       make(chan net.Conn, 64),
		stop:          make(chan struct{}),
	}
	e.readers.Go(e.readPackets)
	e.readers.Go(e.readStreams)
	return e
}

func receive[P Packet](from Transport[P], until <-chan struct{}) *packet {
	select {
	case p := <-from.PacketCh():
		if p == nil {
			return nil
		}
		got := packet(*p)
		return &got
	case <-until:
		return nil
	}
}

func (e *endpoint) readPackets() {
	for {
		p := e.receive(e.stop)
		if p == nil {
			return
		}
		select {
		case e.packets <- p:
		default: // the library also drops packets when its queue is full
		}
	}
}

func (e *endpoint) readStreams() {
	for {
		select {
		case conn := <-e.StreamCh():
			select {
			case e.streams <- conn:
			default:
				conn.Close()
			}
		case <-e.stop:
			return
		}
	}
}

// shutdown calls Shutdown exactly once, as the library does, and keeps reading the channels until
// that call has returned.
func (e *endpoint) shutdown(t *testing.T) {
	t.Helper()
	e.once.Do(func() {
		done := make(chan error, 1)
		go func() { done <- e.Shutdown() }()
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("%s: Shutdown: %v", e.name, err)
			}
		case <-time.After(waitTimeout):
			t.Errorf("%s: Shutdown has not returned after %v", e.name, waitTimeout)
		}
		close(e.stop)
		e.readers.Wait()
		for {
			select {
			case conn := <-e.streams:
				conn.Close()
			default:
				return
			}
		}
	})
}

// checkGoroutines fails the test unless the number of goroutines falls back to before within
// waitTimeout.
func checkGoroutines(t *testing.T, before int) {
	t.Helper()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(waitTimeout); runtime.NumGoroutine() > before; <-tick.C {
		if time.Now().After(deadline) {
			stacks := make([]byte, 1<<20)
			stacks = stacks[:runtime.Stack(stacks, true)]
			t.Errorf("%d goroutines before, %d after Shutdown:\n%s", before, runtime.NumGoroutine(), stacks)
			return
		}
	}
}

// deliver retransmits a packet from e until to has received it, and returns the received packet.
func (e *endpoint) deliver(t *testing.T, to *endpoint, payload []byte) *packet {
	t.Helper()
	deadline := time.After(waitTimeout)
	for {
		if _, err := e.WriteTo(payload, to.addr); err != nil {
			t.Fatalf("WriteTo(%q): %v", to.addr, err)
		}
		if p := to.await(payload, retransmitInterval); p != nil {
			return p
		}
		select {
		case <-deadline:
			t.Fatalf("a packet of %d bytes never arrived", len(payload))
		default:
		}
	}
}

// await returns the next packet with the given payload, or nil if none arrives within limit. It
// discards other packets, which are retransmissions of earlier ones.
func (e *endpoint) await(payload []byte, limit time.Duration) *packet {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	for {
		select {
		case p := <-e.packets:
			if bytes.Equal(p.Buf, payload) {
				return p
			}
		case <-timer.C:
			return nil
		}
	}
}

// accept returns the next stream that another transport has opened to e.
func (e *endpoint) accept(t *testing.T) net.Conn {
	t.Helper()
	select {
	case conn := <-e.streams:
		t.Cleanup(func() { conn.Close() })
		return conn
	case <-time.After(waitTimeout):
		t.Fatalf("%s: no stream arrived", e.name)
		return nil
	}
}

// connect opens a stream and returns both ends.
func (e *endpoint) connect(t *testing.T, to *endpoint) (dialed, accepted net.Conn) {
	t.Helper()
	dialed, err := e.DialTimeout(to.addr, waitTimeout)
	if err != nil {
		t.Fatalf("DialTimeout(%q): %v", to.addr, err)
	}
	t.Cleanup(func() { dialed.Close() })
	return dialed, to.accept(t)
}

// randomBytes returns pseudorandom bytes that differ for each seed and length.
func randomBytes(seed, length int) []byte {
	var key [32]byte
	binary.LittleEndian.PutUint64(key[:], uint64(seed))
	binary.LittleEndian.PutUint64(key[8:], uint64(length))
	b := make([]byte, length)
	_, _ = rand.NewChaCha8(key).Read(b)
	return b
}

// The library may call FinalAdvertiseAddr several times and uses the last result.
func testAdvertisedAddress(t *testing.T, a, b *endpoint) {
	if a.addr == b.addr {
		t.Errorf("both transports advertise %s", a.addr)
	}
	for _, e := range []*endpoint{a, b} {
		ip, port, err := e.FinalAdvertiseAddr("", 0)
		if err != nil {
			t.Fatalf("%s: FinalAdvertiseAddr: %v", e.name, err)
		}
		if again := net.JoinHostPort(ip.String(), strconv.Itoa(port)); again != e.addr {
			t.Errorf("%s: advertises %s first, then %s", e.name, e.addr, again)
		}
		if len(ip) != net.IPv4len && len(ip) != net.IPv6len {
			t.Errorf("%s: advertises an IP of %d bytes", e.name, len(ip))
		}
		if port < 1 || port > 65535 {
			t.Errorf("%s: advertises port %d", e.name, port)
		}
	}
}

func testChannels(t *testing.T, a, _ *endpoint) {
	packets, streams := a.packetCh(), a.StreamCh()
	if reflect.ValueOf(packets).IsNil() || packets != a.packetCh() {
		t.Error("PacketCh must always return the same non-nil channel")
	}
	if streams == nil || streams != a.StreamCh() {
		t.Error("StreamCh must always return the same non-nil channel")
	}
}

func testPacketsArriveWhole(t *testing.T, a, b *endpoint) {
	for _, size := range []int{1, 2, 22, 512, 1399, packetSize} {
		a.deliver(t, b, randomBytes(size, size))
		b.deliver(t, a, randomBytes(-size, size))
	}
}

func testReplyToSender(t *testing.T, a, b *endpoint) {
	p := a.deliver(t, b, []byte("request"))
	if p.From == nil {
		t.Fatal("Packet.From is nil")
	}
	deadline := time.After(waitTimeout)
	for {
		if _, err := b.WriteTo([]byte("reply"), p.From.String()); err != nil {
			t.Fatalf("WriteTo(%q): %v", p.From, err)
		}
		if a.await([]byte("reply"), retransmitInterval) != nil {
			return
		}
		select {
		case <-deadline:
			t.Fatalf("a reply to %s never arrived at %s", p.From, a.addr)
		default:
		}
	}
}

func testPacketBufferBelongsToReceiver(t *testing.T, a, b *endpoint) {
	first := a.deliver(t, b, randomBytes(1, packetSize))
	for i := range 20 {
		next := a.deliver(t, b, randomBytes(2+i, packetSize))
		clear(next.Buf)
		// Overwrite the buffer's spare capacity too, if it has any.
		_ = append(next.Buf, randomBytes(0, packetSize)...)
	}
	if !bytes.Equal(first.Buf, randomBytes(1, packetSize)) {
		t.Error("a received packet was overwritten by a later packet")
	}
}

// The library may pass the same broadcast buffer to WriteTo several times.
func testSenderBufferIsNotChanged(t *testing.T, a, b *endpoint) {
	payload := randomBytes(1, packetSize)
	for range 10 {
		clear(a.deliver(t, b, payload).Buf) // as if it were decrypted in place
	}
	if !bytes.Equal(payload, randomBytes(1, packetSize)) {
		t.Error("the buffer passed to WriteTo was modified")
	}
}

// The library computes the round-trip time from the result of WriteTo and the ack's timestamp.
func testTimes(t *testing.T, a, b *endpoint) {
	before := time.Now()
	p := a.deliver(t, b, []byte("request"))
	sent, err := b.WriteTo([]byte("reply"), a.addr)
	if err != nil {
		t.Fatalf("WriteTo: %v", err)
	}
	after := time.Now()
	if p.Timestamp.Before(before) || p.Timestamp.After(after) {
		t.Errorf("the packet arrived at %v, not between %v and %v", p.Timestamp, before, after)
	}
	if sent.Before(p.Timestamp) || sent.After(after) {
		t.Errorf("the reply was sent at %v, not between %v and %v", sent, p.Timestamp, after)
	}
}

// The library calls WriteTo from many goroutines concurrently.
func testConcurrentSenders(t *testing.T, a, b *endpoint) {
	const senders, each = 8, 32
	missing := make(map[string]bool)
	for i := range senders * each {
		missing[string(senderPacket(i))] = true
	}
	for deadline := time.Now().Add(waitTimeout); len(missing) > 0; {
		var group sync.WaitGroup
		for s := range senders {
			group.Go(func() {
				for i := s * each; i < (s+1)*each; i++ {
					if _, err := a.WriteTo(senderPacket(i), b.addr); err != nil {
						t.Errorf("WriteTo: %v", err)
					}
				}
			})
		}
		group.Wait()
		b.markReceived(t, missing)
		if time.Now().After(deadline) {
			t.Fatalf("%d of %d packets never arrived", len(missing), senders*each)
		}
	}
}

// senderPacket returns the payload of packet number i in testConcurrentSenders.
func senderPacket(i int) []byte {
	return append(fmt.Appendf(nil, "packet %d ", i), randomBytes(i, 10+i)...)
}

// markReceived removes received packets from missing, until it is empty or packets stop arriving.
func (e *endpoint) markReceived(t *testing.T, missing map[string]bool) {
	t.Helper()
	for len(missing) > 0 {
		select {
		case p := <-e.packets:
			delete(missing, string(p.Buf))
			var number int
			if _, err := fmt.Sscanf(string(p.Buf), "packet %d ", &number); err != nil || !bytes.Equal(p.Buf, senderPacket(number)) {
				t.Fatalf("received a packet that was never sent: %q", p.Buf)
			}
		case <-time.After(retransmitInterval):
			return
		}
	}
}

func testPacketsToItself(t *testing.T, a, _ *endpoint) {
	a.deliver(t, a, []byte("note to self"))
}

func testStream(t *testing.T, a, b *endpoint) {
	dialed, accepted := a.connect(t, b)
	if dialed.RemoteAddr() == nil || accepted.RemoteAddr() == nil {
		t.Error("RemoteAddr is nil")
	}
	there, back := randomBytes(1, 1<<20), randomBytes(2, 1<<20)
	transfer(t, dialed, accepted, there)
	transfer(t, accepted, dialed, back)
}

// transfer writes data to one end and checks that it arrives at the other.
func transfer(t *testing.T, from, to net.Conn, data []byte) {
	t.Helper()
	setDeadline(t, from, time.Now().Add(waitTimeout))
	setDeadline(t, to, time.Now().Add(waitTimeout))
	written := make(chan error, 1)
	go func() {
		_, err := from.Write(data)
		written <- err
	}()
	got := make([]byte, len(data))
	if _, err := io.ReadFull(to, got); err != nil {
		t.Fatalf("Read: %v", err)
	}
	if err := <-written; err != nil {
		t.Fatalf("Write: %v", err)
	}
	if !bytes.Equal(got, data) {
		t.Fatal("the data read from the stream differs from the data written")
	}
}

func setDeadline(t *testing.T, conn net.Conn, at time.Time) {
	t.Helper()
	if err := conn.SetDeadline(at); err != nil {
		t.Fatalf("SetDeadline: %v", err)
	}
}

func testStreamEnd(t *testing.T, a, b *endpoint) {
	dialed, accepted := a.connect(t, b)
	transfer(t, dialed, accepted, []byte("last words"))
	if err := dialed.Close(); err != nil {
		t.Fatalf("Close: %v", err)
	}
	if n, err := accepted.Read(make([]byte, 1)); n != 0 || !errors.Is(err, io.EOF) {
		t.Errorf("Read after the other side closed: %d bytes, error %v, want io.EOF", n, err)
	}
}

func testStreamDeadlines(t *testing.T, a, b *endpoint) {
	dialed, accepted := a.connect(t, b)
	for _, conn := range []net.Conn{dialed, accepted} {
		setDeadline(t, conn, time.Now().Add(20*time.Millisecond))
		_, err := conn.Read(make([]byte, 1))
		var timeout net.Error
		if !errors.As(err, &timeout) || !timeout.Timeout() {
			t.Errorf("Read at the deadline: error %v, want a timeout", err)
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Read at the deadline: error %v, want os.ErrDeadlineExceeded", err)
		}
	}
	transfer(t, dialed, accepted, []byte("after a deadline"))
}

func testManyStreams(t *testing.T, a, b *endpoint) {
	const streams = 32
	var group sync.WaitGroup
	defer group.Wait()
	for i := range streams {
		group.Go(func() {
			conn, err := a.DialTimeout(b.addr, waitTimeout)
			if err != nil {
				t.Errorf("DialTimeout: %v", err)
				return
			}
			defer conn.Close()
			_ = conn.SetDeadline(time.Now().Add(waitTimeout))
			if _, err := conn.Write([]byte{byte(i)}); err != nil {
				t.Errorf("Write: %v", err)
			}
			echo := make([]byte, 1)
			if _, err := io.ReadFull(conn, echo); err != nil || echo[0] != byte(i) {
				t.Errorf("stream %d: echo %v, error %v", i, echo, err)
			}
		})
	}
	for range streams {
		conn := b.accept(t)
		group.Go(func() {
			_ = conn.SetDeadline(time.Now().Add(waitTimeout))
			_, _ = io.CopyN(conn, conn, 1)
		})
	}
}

func testDialTimeout(t *testing.T, a, b *endpoint) {
	b.shutdown(t)
	const timeout = 100 * time.Millisecond
	before := time.Now()
	conn, err := a.DialTimeout(b.addr, timeout)
	if err == nil {
		conn.Close()
		t.Fatal("a stream was opened to an endpoint that is shut down")
	}
	if took := time.Since(before); took > timeout+min(waitTimeout/2, 5*time.Second) {
		t.Errorf("DialTimeout with a timeout of %v took %v", timeout, took)
	}
}

func testNodeAware(t *testing.T, a, b *endpoint) {
	aware, ok := nodeAwareOf(a.commonMethods)
	if !ok {
		t.Skip("not a NodeAwareTransport")
	}
	arrived := false
	for deadline := time.Now().Add(waitTimeout); !arrived && time.Now().Before(deadline); {
		if err := aware.write([]byte("no name"), b.addr); err != nil {
			t.Fatalf("WriteToAddress without a name: %v", err)
		}
		arrived = b.await([]byte("no name"), retransmitInterval) != nil
	}
	if !arrived {
		t.Error("a packet to an address without a name never arrived")
	}
	conn, err := aware.dial(b.addr, waitTimeout)
	if err != nil {
		t.Fatalf("DialAddressTimeout without a name: %v", err)
	}
	defer conn.Close()
	transfer(t, conn, b.accept(t), []byte("no name"))
}

// nodeAware holds the methods that memberlist.NodeAwareTransport adds. The suite calls them with
// addresses that have no node name. The address type belongs to a module that this package does not
// import, so it is taken from the methods' signatures.
type nodeAware struct{ writeToAddress, dialAddressTimeout reflect.Value }

// nodeAwareOf returns a transport's node-aware methods, and reports whether it has them.
func nodeAwareOf(transport commonMethods) (nodeAware, bool) {
	method := func(name string) reflect.Value { return reflect.ValueOf(transport).MethodByName(name) }
	n := nodeAware{method("WriteToAddress"), method("DialAddressTimeout")}
	ok := n.writeToAddress.IsValid() && n.dialAddressTimeout.IsValid() &&
		n.writeToAddress.Type().NumIn() == 2 && isAddress(n.writeToAddress.Type().In(1)) &&
		n.dialAddressTimeout.Type().NumIn() == 2 && isAddress(n.dialAddressTimeout.Type().In(0))
	return n, ok
}

// isAddress reports whether a type is memberlist.Address of either module.
func isAddress(t reflect.Type) bool {
	return t.ConvertibleTo(reflect.TypeFor[struct{ Addr, Name string }]())
}

func (n nodeAware) write(b []byte, addr string) error {
	to := addressOf(n.writeToAddress.Type().In(1), addr)
	results := n.writeToAddress.Call([]reflect.Value{reflect.ValueOf(b), to})
	err, _ := results[1].Interface().(error)
	return err
}

func (n nodeAware) dial(addr string, timeout time.Duration) (net.Conn, error) {
	to := addressOf(n.dialAddressTimeout.Type().In(0), addr)
	results := n.dialAddressTimeout.Call([]reflect.Value{to, reflect.ValueOf(timeout)})
	conn, _ := results[0].Interface().(net.Conn)
	err, _ := results[1].Interface().(error)
	return conn, err
}

// addressOf returns an address of the given type that has no node name.
func addressOf(t reflect.Type, addr string) reflect.Value {
	return reflect.ValueOf(struct{ Addr, Name string }{Addr: addr}).Convert(t)
}

// ingester matches memberlist.IngestionAwareTransport. New code should not use that interface, but
// a transport may still implement it.
type ingester interface {
	IngestPacket(conn net.Conn, addr net.Addr, now time.Time, shouldClose bool) error
	IngestStream(conn net.Conn) error
}

func testIngestion(t *testing.T, a, _ *endpoint) {
	ingester, ok := a.commonMethods.(ingester)
	if !ok {
		t.Skip("not an IngestionAwareTransport")
	}
	from := &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 9}
	now := time.Now().Add(-time.Second)
	if err := ingest(ingester, []byte("ingested"), from, now); err != nil {
		t.Errorf("IngestPacket: %v", err)
	}
	p := a.await([]byte("ingested"), waitTimeout)
	if p == nil {
		t.Fatal("an ingested packet never arrived")
	}
	if p.From.String() != from.String() || !p.Timestamp.Equal(now) {
		t.Errorf("the packet came from %v at %v, not from %v at %v", p.From, p.Timestamp, from, now)
	}
	if err := ingest(ingester, nil, from, now); err == nil {
		t.Error("IngestPacket accepted an empty packet")
	}
	local, remote := net.Pipe()
	defer local.Close()
	if err := ingester.IngestStream(remote); err != nil {
		t.Fatalf("IngestStream: %v", err)
	}
	transfer(t, local, a.accept(t), []byte("ingested"))
}

// ingest calls IngestPacket with a connection that carries payload.
func ingest(to ingester, payload []byte, from net.Addr, now time.Time) error {
	local, remote := net.Pipe()
	go func() {
		_, _ = local.Write(payload)
		_ = local.Close()
	}()
	return to.IngestPacket(remote, from, now, true)
}

func testShutdown(t *testing.T, a, b *endpoint) {
	a.deliver(t, b, []byte("hello"))
	a.connect(t, b)
	b.shutdown(t)
	// The endpoint no longer reads b's channels, and no call may block waiting for a reader.
	ctx, sent := context.WithTimeout(context.Background(), waitTimeout)
	go func() {
		defer sent()
		for range 1000 {
			_, _ = a.WriteTo([]byte("after shutdown"), b.addr)
		}
	}()
	if b.receive(ctx.Done()) != nil {
		t.Error("a packet was delivered after Shutdown")
	}
	<-ctx.Done()
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		t.Fatal("WriteTo to an endpoint that is shut down does not return")
	}
}

func testShutdownUnderLoad(t *testing.T, a, b *endpoint) {
	stop := make(chan struct{})
	var group sync.WaitGroup
	defer group.Wait()
	defer close(stop)
	repeat := func(work func()) {
		group.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
					work()
				}
			}
		})
	}
	repeat(func() { _, _ = a.WriteTo(randomBytes(1, packetSize), b.addr) })
	repeat(func() { _, _ = b.WriteTo(randomBytes(2, packetSize), a.addr) })
	// The last dial may use up its timeout, so start with a short one and adapt it to the machine.
	dialTimeout := retransmitInterval
	repeat(func() {
		startedAt := time.Now()
		if conn, err := a.DialTimeout(b.addr, dialTimeout); err == nil {
			conn.Close()
		} else {
			dialTimeout = max(dialTimeout, 2*time.Since(startedAt))
		}
	})
	b.accept(t)
	if b.await(randomBytes(1, packetSize), waitTimeout) == nil {
		t.Error("no packet arrived under load")
	}
	b.shutdown(t)
}
