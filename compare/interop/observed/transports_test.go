package observed

// This file compares NetTransport and MockTransport, and the addresses that a node advertises.

//lint:file-ignore SA1019 The deprecated interface is compared too.

import (
	"io"
	"log"
	"net"
	"reflect"
	"strconv"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

// transport has the methods that NetTransport and MockTransport share.
type transport interface {
	memberlist.NodeAwareTransport
	memberlist.IngestionAwareTransport
}

// observeTransport observes each method, by sending from one transport to another.
func observeTransport(w *world, from, to transport) {
	ip, port, err := to.FinalAdvertiseAddr("", 0)
	require.NoError(w.t, err)
	w.observe("FinalAdvertiseAddr", ip)
	address := memberlist.Address{Name: "to", Addr: net.JoinHostPort(ip.String(), strconv.Itoa(port))}

	// A transport may block until the receiver reads its channel.
	packet := func(label string, send func() error) {
		result := make(chan error, 1)
		go func() { result <- send() }()
		w.observe(label, string((<-to.PacketCh()).Buf), <-result)
	}
	packet("WriteTo", func() error {
		_, err := from.WriteTo(hello, address.Addr)
		return err
	})
	packet("WriteToAddress", func() error {
		_, err := from.WriteToAddress(hello, address)
		return err
	})
	packet("IngestPacket", func() error {
		client, server := net.Pipe()
		go sendHello(client)
		return to.IngestPacket(server, server.RemoteAddr(), time.Now(), true)
	})

	stream := func(label string, dial func() (net.Conn, error)) {
		result := make(chan error, 1)
		go func() {
			conn, err := dial()
			if err == nil {
				sendHello(conn)
			}
			result <- err
		}()
		conn := <-to.StreamCh()
		defer conn.Close()
		received, err := io.ReadAll(conn)
		w.observe(label, string(received), err, <-result)
	}
	stream("DialTimeout", func() (net.Conn, error) { return from.DialTimeout(address.Addr, time.Minute) })
	stream("DialAddressTimeout", func() (net.Conn, error) { return from.DialAddressTimeout(address, time.Minute) })
	stream("IngestStream", func() (net.Conn, error) {
		client, server := net.Pipe()
		return client, to.IngestStream(server)
	})

	w.observe("PacketCh has left over", len(to.PacketCh()))
	w.observe("StreamCh has left over", len(to.StreamCh()))
	w.observe("Shutdown", from.Shutdown(), to.Shutdown())
}

func sendHello(conn net.Conn) {
	defer conn.Close()
	_, _ = conn.Write(hello)
}

func TestMockTransportMethods(t *testing.T) {
	compare(t, func(w *world) {
		var network memberlist.MockNetwork
		observeTransport(w, network.NewTransport("from"), network.NewTransport("to"))
		w.requireAllMethods(reflect.TypeFor[*memberlist.MockTransport]())
	})
}

func TestNetTransportMethods(t *testing.T) {
	compareOnLoopback(t, func(w *world) {
		listen := func() *memberlist.NetTransport {
			config := &memberlist.NetTransportConfig{BindAddrs: []string{"127.0.0.1"}, Logger: log.New(io.Discard, "", 0)}
			listener, err := memberlist.NewNetTransport(config)
			// v0.7.0 fails if the port that it got for TCP is taken for UDP.
			for retry := 0; err != nil && retry < 10; retry++ {
				listener, err = memberlist.NewNetTransport(config)
			}
			require.NoError(w.t, err)
			return listener
		}
		to := listen()
		w.observe("GetAutoBindPort", to.GetAutoBindPort() > 0)
		observeTransport(w, listen(), to)
		w.requireAllMethods(reflect.TypeOf(to))
	})
}

func TestAdvertisedAddress(t *testing.T) {
	compareOnLoopback(t, func(w *world) {
		advertise := func(label, addr string) {
			a := w.start("a", func(a *app) { a.config.AdvertiseAddr = addr })
			n := a.LocalNode()
			w.observe(label, n.Addr)
			if addr == "" {
				w.observe("Config has the port", int(n.Port) == a.config.BindPort, int(n.Port) == a.config.AdvertisePort)
			}
		}
		advertise("empty", "")
		advertise("address", "127.0.0.2")
		w.empty.supply(addressOf("a"))
		advertise("unspecified", "0.0.0.0")
	}, difference{
		what:  "An address that no peer can reach is not advertised.",
		guide: "An `AdvertiseAddr` of `0.0.0.0` is ignored",
		shows: []expected{{of: "unspecified", theirs: "0.0.0.0", ours: "127.0.0.1"}},
	})
}

// TestStreamsAfterShutdown needs sockets, because a closed host of the simulated network cannot
// dial.
func TestStreamsAfterShutdown(t *testing.T) {
	compareOnLoopback(t, func(w *world) {
		peer := w.start("peer").LocalNode()
		stopped := w.start("stopped")
		require.NoError(w.t, stopped.Shutdown())
		w.observe("SendReliable", stopped.SendReliable(peer, hello))
		w.observe("Join", format(stopped.Join([]string{peer.Address()})))
	}, difference{
		what:  "A node that has shut down does not open streams.",
		guide: shutDown,
		shows: []expected{
			{of: "SendReliable", theirs: "<nil>", ours: "memberlist: the node is shut down"},
			{of: "Join", theirs: "1, <nil>", ours: "0, memberlist: the node is shut down"},
		},
	})
}

func TestMockTransportAfterShutdown(t *testing.T) {
	compare(t, func(w *world) {
		config := newApp("a").config
		config.Transport = new(memberlist.MockNetwork).NewTransport("a")
		for _, label := range []string{"first Create succeeds", "second Create succeeds"} {
			node, err := memberlist.Create(config)
			w.observe(label, err == nil)
			if err == nil {
				require.NoError(w.t, node.Shutdown())
			}
		}
	}, difference{
		what:  "A mock transport stays closed.",
		guide: "A `MockTransport` cannot be used again after `Shutdown`",
		shows: []expected{{of: "second Create succeeds", theirs: "true", ours: "false"}},
	})
}
