package memberlist

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-multierror"
	"github.com/stretchr/testify/require"
)

func TestEveryEntryIsContactedWithTheJoinFlag(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1")
		var entries []string
		var received []func() []remoteState
		for i := range 4 {
			p := c.puppet(fmt.Sprintf("p%d", i), nil)
			received = append(received, p.acceptState(func(s remoteState) []byte { return p.state(s.join, nil, p.self()) }))
			entries = append(entries, p.tr.addr.String())
		}
		joined, err := m.Join(entries)
		require.NoError(t, err)
		require.Equal(t, 4, joined)
		require.Equal(t, 5, m.NumMembers())
		for i, states := range received {
			requireLen(t, states(), 1, entries[i])
			require.True(t, states()[0].join)
		}
	})
}

// A name that has several addresses: all of them are contacted.
func TestEveryAddressOfAnEntryIsContacted(t *testing.T) {
	first, second := loopback("n1"), loopback("n2")
	second.BindAddr = "127.0.0.2"
	a := createOnLoopback(t, first)
	second.BindPort = first.BindPort
	b, err := Create(second)
	if err != nil {
		t.Skipf("no second loopback address here: %v", err)
	}
	defer func() { _ = b.Shutdown() }()

	third := loopback("n3")
	m := createOnLoopback(t, third)
	names := &system{ips: map[string][]string{"cluster": {"127.0.0.1", "127.0.0.2"}}}
	m.joining.resolver.systemIPs = names.lookupIPs
	joined, err := m.Join([]string{fmt.Sprintf("cluster:%d", a.LocalNode().Port)})
	require.NoError(t, err)
	require.Equal(t, 2, joined)
	require.Equal(t, 3, m.NumMembers())
}

func TestSomeOfTheEntriesFail(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		lines := new(logLines)
		a := c.node("n1")
		b := c.node("n2", func(cfg *Config) { cfg.LogOutput = lines })
		refusing := c.puppet("refusing", nil)
		require.NoError(t, refusing.tr.Shutdown())
		unresolvable, refused := "127.0.0.1:port", refusing.tr.addr.String()

		joined, err := b.Join([]string{unresolvable, refused, a.LocalNode().Address()})
		require.NoError(t, err)
		require.Equal(t, 1, joined)
		requireLen(t, lines.with("[WARN] memberlist: failed to resolve 127.0.0.1:port: "), 1)
		requireLen(t, lines.with("[DEBUG] memberlist: failed to join "+refused+": "), 1)
	})
}

func TestAllEntriesFail(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1")
		refusing := c.puppet("refusing", nil)
		require.NoError(t, refusing.tr.Shutdown())
		refused := refusing.tr.addr.String()
		joined, err := m.Join([]string{"/127.0.0.1:1", refused, "127.0.0.1:99999"})
		require.Zero(t, joined)
		var all *multierror.Error
		require.ErrorAs(t, err, &all)
		requireLen(t, all.Errors, 3)
		require.EqualError(t, all.Errors[0], "failed to resolve /127.0.0.1:1: empty node name provided")
		require.ErrorContains(t, all.Errors[1], "failed to join "+refused+": ")
		require.ErrorContains(t, all.Errors[2], "failed to resolve 127.0.0.1:99999: ")
		for i, seed := range []string{"/127.0.0.1:1", refused, "127.0.0.1:99999"} {
			var failed *JoinError
			require.ErrorAs(t, all.Errors[i], &failed)
			require.Equal(t, seed, failed.Seed)
		}
		var unreachable *UnreachableError
		require.ErrorAs(t, err, &unreachable)
		require.Equal(t, refused, unreachable.Addr)
		require.NotErrorIs(t, err, ErrTimeout)
	})
}

// One good seed among 100 that swallow packets: the state is there in less than a
// second, and the call is back after one timeout.
func TestJoinAmongSeedsThatSwallowPackets(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		good := c.node("good")
		var entries []string
		for i := range 99 {
			entries = append(entries, c.puppet(fmt.Sprintf("deaf%d", i), nil).tr.addr.String())
		}
		entries = append(entries, good.LocalNode().Address())
		m := c.node("n1")
		done := make(chan struct{})
		var took time.Duration
		go func() {
			defer close(done)
			took = duration(func() {
				joined, err := m.Join(entries)
				require.NoError(t, err)
				require.Equal(t, 1, joined)
			})
		}()
		within(t, time.Second, "the state is there", func() bool { return m.NumMembers() == 2 && good.NumMembers() == 2 })
		<-done
		require.InDelta(t, m.config.TCPTimeout.Seconds(), took.Seconds(), 0.5)
	})
}

// countingDialer counts how many dials are under way at the same time.
type countingDialer struct {
	*MockTransport
	now, most atomic.Int32
}

func (d *countingDialer) DialAddressTimeout(to Address, timeout time.Duration) (net.Conn, error) {
	now := d.now.Add(1)
	defer d.now.Add(-1)
	for most := d.most.Load(); now > most && !d.most.CompareAndSwap(most, now); most = d.most.Load() {
	}
	return d.MockTransport.DialAddressTimeout(to, timeout)
}

// The context ends before all of many silent addresses had their turn. An IP address is not looked up, so no error says
// that this failed.
func TestJoinSaysWhichAddressesWereNotTried(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		var entries []string
		for i := range maxJoins + 50 {
			entries = append(entries, c.puppet(fmt.Sprint("deaf", i), nil).tr.addr.String())
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := c.node("n1").JoinContext(ctx, entries)
		require.ErrorIs(t, err, ErrTimeout)
		require.NotContains(t, err.Error(), "failed to resolve")
		require.Equal(t, 50, strings.Count(err.Error(), ": not tried in time: "))
	})
}

func TestJoinContactsAtMost128SeedsAtATime(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		cfg := c.config("n1")
		dialer := &countingDialer{MockTransport: cfg.Transport.(*MockTransport)}
		cfg.Transport = dialer
		m := c.start(cfg)
		var entries []string
		for i := range 300 {
			entries = append(entries, c.puppet(fmt.Sprintf("deaf%d", i), nil).tr.addr.String())
		}
		took := duration(func() {
			joined, err := m.Join(entries)
			require.Zero(t, joined)
			require.ErrorIs(t, err, ErrTimeout)
			var all *multierror.Error
			require.ErrorAs(t, err, &all)
			requireLen(t, all.Errors, 300)
		})
		require.EqualValues(t, maxJoins, dialer.most.Load())
		require.InDelta(t, 3*cfg.TCPTimeout.Seconds(), took.Seconds(), 0.5)
	})
}

// Whatever an exchange is at when the context ends, Join is back at once.
func TestJoinContextIsCancelledAtEveryStage(t *testing.T) {
	silent := func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) }
	for name, prepare := range map[string]func(p *puppet){
		"connecting": func(*puppet) {},
		"writing":    func(p *puppet) { p.accept(func(net.Conn) { <-p.t.Context().Done() }) },
		"reading":    func(p *puppet) { p.accept(silent) },
		"reading the rest": func(p *puppet) {
			p.accept(func(conn net.Conn) {
				go silent(conn)
				_, _ = conn.Write([]byte{byte(pushPullMsg)})
				<-p.t.Context().Done()
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				m := c.node("n1", func(cfg *Config) { cfg.TCPTimeout = time.Hour })
				p := c.puppet("p", nil)
				prepare(p)
				for _, kind := range []error{context.Canceled, context.DeadlineExceeded} {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					if kind == context.Canceled {
						ctx, cancel = context.WithCancel(t.Context())
						time.AfterFunc(time.Second, cancel)
					}
					took := duration(func() {
						joined, err := m.JoinContext(ctx, []string{p.tr.addr.String()})
						require.Zero(t, joined)
						require.ErrorIs(t, err, kind)
						require.Equal(t, kind == context.DeadlineExceeded, errors.Is(err, ErrTimeout), "%v", err)
					})
					cancel()
					require.GreaterOrEqual(t, took, time.Second)
					require.Less(t, took, 1100*time.Millisecond)
				}
				// The streams are given up, so nothing of them is left.
				require.NoError(t, m.Shutdown())
				synctest.Wait()
				require.Empty(t, bubbleGoroutinesOf("*Memberlist"))
			})
		})
	}
}

// A node outside the networks that another one allows can join it, or be joined by it: it
// lists that node, which does not list it.
func TestJoinAcrossAllowedNetworksSucceedsOneWay(t *testing.T) {
	for _, strictJoins := range []bool{false, true} {
		t.Run(fmt.Sprintf("strict joins %v", strictJoins), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				strict := c.node("strict", allowing(t, "127.0.0.0/8"))
				cfg := c.config("outsider")
				a := advertise(cfg)
				a.ip, a.port = net.IP{10, 0, 0, 9}, 7946
				outsider := c.start(cfg)
				joiner, seed := outsider, strict.LocalNode().Address()
				if strictJoins {
					joiner, seed = strict, a.addr.String()
				}
				joined, err := joiner.Join([]string{seed})
				require.NoError(t, err)
				require.Equal(t, 1, joined)
				synctest.Wait()
				for range 5 {
					require.Equal(t, []string{"strict"}, memberNames(strict))
					require.Equal(t, []string{"outsider", "strict"}, memberNames(outsider))
					time.Sleep(time.Minute)
				}
			})
		})
	}
}

// While a node is away somebody accuses it of worse; it comes back all the same.
func TestNodeThatLeftComesBackAboveWhatWasSaid(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		nodes := c.grow(2)
		p := c.puppet("accuser", nil)
		require.NoError(t, nodes[1].Leave(5*time.Second))
		for _, m := range nodes {
			p.send(m, (&dead{Incarnation: 20, Node: borrow("n2"), From: borrow("n2")}).appendTo(nil))
		}
		synctest.Wait()
		require.Equal(t, StateLeft, statusOf(nodes[1], "n2").Node.State)
		joinNode(t, nodes[1], nodes[0])
		within(t, 5*time.Second, "back", func() bool { return holdsFor(nodes[0], "n2", StateAlive) })
		require.Greater(t, incarnationOf(nodes[0], "n2"), uint32(20))
	})
}

// Seeds are tried by a node that is alone, again and again; failures are logged.
func TestSeedsAreTriedWhileANodeIsAlone(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		lines := new(logLines)
		p := c.puppet("p", nil)
		received := p.acceptState(func(s remoteState) []byte { return p.state(s.join, nil, p.self()) })
		refusing := c.puppet("refusing", nil)
		require.NoError(t, refusing.tr.Shutdown())
		m := c.node("n1", func(cfg *Config) {
			cfg.LogOutput, cfg.ReconnectInterval, cfg.PushPullInterval = lines, 10*time.Second, 0
			cfg.Seeds = []string{"127.0.0.1:no port", refusing.tr.addr.String(), p.tr.addr.String()}
		})
		within(t, 30*time.Second, "joined", func() bool { return holdsFor(m, "p", StateAlive) })
		require.True(t, received()[0].join)
		require.NotEmpty(t, lines.with("[WARN] memberlist: failed to resolve 127.0.0.1:no port: "))
		require.NotEmpty(t, lines.with("[DEBUG] memberlist: failed to join "+refusing.tr.addr.String()+": "))

		p.answerPings(m)
		joins := func() (n int) {
			for _, state := range received() {
				if state.join {
					n++
				}
			}
			return n
		}
		tried := joins()
		time.Sleep(time.Minute)
		require.Equal(t, tried, joins(), "a node that is not alone does not look for others")
	})
}

// If only one of two nodes speaks TLS, the one that joins is told so.
func TestJoinerIsToldIfOnlyOneSideSpeaksTLS(t *testing.T) {
	t.Parallel()
	ca := newTestCA(t)
	cfg := DefaultLocalConfig()
	cfg.Name, cfg.LogOutput = "seed", io.Discard
	transport := ca.tlsTransport(func(c *TLSTransportConfig) { c.Name, c.TLS = "seed", ca.config("seed", loopbackName) })
	cfg.Transport = transport
	secure, plain := createOnLoopback(t, cfg), createOnLoopback(t, loopback("plain"))
	_, err := plain.Join([]string{transport.addr()})
	require.ErrorContains(t, err, "it speaks TLS")
	require.NotErrorIs(t, err, ErrLabelMismatch)
	_, err = secure.Join([]string{plain.LocalNode().Address()})
	require.ErrorContains(t, err, "the other side may not speak TLS")
}

// A node that has no room for a stream, and none for a refusal either, is not taken for one of another label.
func TestJoinOfAnOverloadedNodeSaysNothingOfLabels(t *testing.T) {
	t.Parallel()
	seed, joiner := createOnLoopback(t, loopback("seed")), createOnLoopback(t, loopback("joiner"))
	seed.exchanges.turnedAway.Store(maxTurnedAway)
	_, ok := seed.exchanges.inbound.take(netip.Prefix{})
	require.True(t, ok)
	seed.exchanges.inbound.mu.Lock()
	seed.exchanges.inbound.mu.limit = 1
	seed.exchanges.inbound.mu.Unlock()
	for range 50 {
		_, err := joiner.Join([]string{seed.LocalNode().Address()})
		require.Error(t, err)
		require.NotErrorIs(t, err, ErrLabelMismatch)
	}
}

// An answer that does not come in time, or nobody who listens, says nothing of labels.
func TestJoinErrorsThatSayNothingOfLabels(t *testing.T) {
	joiner := createOnLoopback(t, loopback("joiner"))
	_, err := joiner.Join([]string{closedPort(t)})
	require.Error(t, err)
	require.NotErrorIs(t, err, ErrLabelMismatch)

	// The proxy of a service mesh accepts each stream, and resets it if there is no node.
	proxy, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer proxy.Close()
	go func() {
		for {
			conn, err := proxy.Accept()
			if err != nil {
				return
			}
			_ = conn.(*net.TCPConn).SetLinger(0)
			_ = conn.Close()
		}
	}()
	for range 20 { // the reset is seen when writing or when reading
		_, err = joiner.Join([]string{proxy.Addr().String()})
		require.NotErrorIs(t, err, ErrLabelMismatch)
		unreachable := (*UnreachableError)(nil)
		require.ErrorAs(t, err, &unreachable)
	}

	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		joiner := c.node("joiner")
		silent := c.network.NewTransport("silent")
		go func() { <-silent.StreamCh() }()
		_, err := joiner.Join([]string{silent.addr.String()})
		require.ErrorIs(t, err, ErrTimeout)
		require.NotErrorIs(t, err, ErrLabelMismatch)
	})
}

// UpdateNode asks for the meta again, announces it under the next incarnation, and
// returns when that has been sent often enough and its own event is delivered.
func TestUpdateNodeAnnouncesTheNewMeta(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		meta, events, others := new(metaBox), new(trace), new(trace)
		nodes := c.grow(3, func(cfg *Config) {
			switch cfg.Name {
			case "n1":
				cfg.Delegate, cfg.Events = meta, events
			case "n2":
				cfg.Events = others
			}
		})
		m := nodes[0]
		before, old := incarnationOf(m, "n1"), m.LocalNode()
		events.take()
		others.take()

		meta.set("new")
		require.NoError(t, m.UpdateNode(10*time.Second))
		require.Equal(t, []string{"update n1 new"}, events.take())
		require.Equal(t, before+1, incarnationOf(m, "n1"))
		require.Equal(t, "new", string(m.LocalNode().Meta))
		require.Empty(t, old.Meta, "the old snapshot stays as it was")
		require.Zero(t, m.broadcasts.NumQueued(), "it has been sent as often as wanted")
		within(t, 2*time.Second, "the others know", func() bool {
			return string(statusOf(nodes[1], "n1").Node.Meta) == "new" && string(statusOf(nodes[2], "n1").Node.Meta) == "new"
		})
		synctest.Wait()
		require.Equal(t, []string{"update n1 new"}, others.take())
	})
}

// A node that misses answers sends news less often, but not while a caller waits for that.
func TestUpdateNodeOfAnUnhealthyNodeTakesNoLonger(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		nodes := c.grow(8, func(cfg *Config) { cfg.SuspicionMult = 100 })
		c.makeUnhealthy(t, nodes[0])
		require.NoError(t, nodes[0].UpdateNode(4*nodes[0].config.GossipInterval))
	})
}

// The AliveDelegate is busy with another node until after the timeout.
func TestUpdateNodeSpreadsAfterItsTimeout(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		meta, release := new(metaBox), make(chan struct{})
		m := c.node("n1", func(cfg *Config) {
			cfg.Delegate = meta
			cfg.Alive = aliveFunc(func(n *Node) error {
				if n.Name == "slow" {
					<-release
				}
				return nil
			})
		})
		other := c.node("n2")
		joinNode(t, other, m)
		slow := c.puppet("slow", nil)
		slow.send(m, slow.alive(1).appendTo(nil))
		synctest.Wait()

		for _, text := range []string{"new", "newer"} {
			meta.set(text)
			require.ErrorIs(t, m.UpdateNode(100*time.Millisecond), ErrTimeout)
		}
		require.Empty(t, m.LocalNode().Meta)
		close(release)
		within(t, 2*time.Second, "the other node knows", func() bool { return string(statusOf(other, "n1").Node.Meta) == "newer" })
	})
}

// An update that moved the node would be a conflict to nodes of v0.7.0. A
// node that comes back after Leave may have moved.
func TestUpdateKeepsTheAddress(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		cfg := c.config("n1")
		a := advertise(cfg)
		m := c.start(cfg)
		require.Equal(t, "127.0.0.1:1", m.LocalNode().Address())
		a.ip, a.port = []byte{10, 0, 0, 1}, 99
		require.NoError(t, m.UpdateNode(time.Second))
		require.Equal(t, "127.0.0.1:1", m.LocalNode().Address())

		require.NoError(t, m.Leave(time.Second))
		p := c.puppet("p", nil)
		a.err = errors.New("no address now")
		_, err := m.Join([]string{p.tr.addr.String()})
		require.ErrorIs(t, err, a.err)
		a.err = nil
		_, err = m.Join([]string{p.tr.addr.String()})
		require.Error(t, err, "nobody answers")
		require.Equal(t, "10.0.0.1:99", m.LocalNode().Address())
	})
}

func TestUpdateTimesOut(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		// Nothing is sent, so the announcement never gets done.
		m := c.node("n1", func(cfg *Config) { cfg.ProbeInterval, cfg.GossipInterval = 0, 0 })
		c.puppet("p", nil).introduce(m)
		var err error
		took := duration(func() { err = m.UpdateNode(2 * time.Second) })
		require.Equal(t, 2*time.Second, took)
		require.EqualError(t, err, "timeout waiting for update broadcast")
		require.ErrorIs(t, err, ErrTimeout)
		require.ErrorIs(t, err, context.DeadlineExceeded)

		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		took = duration(func() { require.ErrorIs(t, m.UpdateNodeContext(ctx), context.Canceled) })
		require.InDelta(t, time.Second, took, float64(100*time.Millisecond))
	})
}

// However many updates time out in a busy AliveDelegate, what remains of them is one, and it spreads.
func TestUpdatesThatTimedOutAreMadeTogether(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		meta := new(metaBox)
		var asked atomic.Int32
		var busy atomic.Bool
		free := make(chan struct{})
		m := c.node("n1", func(cfg *Config) {
			cfg.Delegate = &hooks{meta: func() []byte { asked.Add(1); return meta.NodeMeta(MetaMaxSize) }}
			cfg.Alive = aliveFunc(func(*Node) error {
				if busy.Load() {
					<-free
				}
				return nil
			})
		})
		other := c.node("n2")
		joinNode(t, other, m)
		busy.Store(true)
		c.puppet("p", nil).send(m, aliveOf("p", 1).appendTo(nil))
		synctest.Wait()
		const updates = 20
		asked.Store(0)
		for range updates {
			require.ErrorIs(t, m.UpdateNode(time.Second), ErrTimeout)
		}
		meta.set("last")
		require.ErrorIs(t, m.UpdateNode(time.Second), ErrTimeout)
		close(free)
		synctest.Wait()
		require.Equal(t, "last", string(m.LocalNode().Meta))
		require.LessOrEqual(t, asked.Load(), int32(updates+1+2))
		within(t, 10*time.Second, "the newest metadata", func() bool { return string(statusOf(other, "n1").Node.Meta) == "last" })
	})
}
