package memberlist

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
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

// What is in the list more than once, in whatever form, is contacted once, and counts as often as it is there.
func TestEqualSeedsAreContactedOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		a := c.node("n1", noPushPull)
		m := c.node("n2", noPushPull)
		seed := a.LocalNode().Address()
		n, err := m.Join(append(slices.Repeat([]string{seed}, 100), "["+strings.Replace(seed, ":", "]:", 1)))
		require.NoError(t, err)
		require.Equal(t, 101, n)
		require.EqualValues(t, 1, exchangesOf(m))
	})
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

func TestJoiningNobodyIsNoError(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m := newMesh(t).node("n1")
		for _, entries := range [][]string{nil, {}} {
			joined, err := m.Join(entries)
			require.NoError(t, err)
			require.Zero(t, joined)
		}
	})
}

// Join blocks until the exchange is over and its events are delivered, and can be
// called again.
func TestJoinReturnsAfterItsEvents(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		c.network.SetLatency(20*time.Millisecond, 0)
		nodes := c.grow(3)
		events := &trace{hook: func(string, *Node) { time.Sleep(100 * time.Millisecond) }}
		m := c.node("n4", func(cfg *Config) { cfg.Events = events })
		require.Equal(t, []string{"join n4"}, events.take())
		joinNode(t, m, nodes[0])
		require.ElementsMatch(t, []string{"join n1", "join n2", "join n3"}, events.take())
		joinNode(t, m, nodes[1])
		require.Empty(t, events.take(), "nothing new")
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

// An ended context beforehand: nobody is contacted.
func TestJoinContextThatHasEnded(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		a, b := c.node("n1"), c.node("n2")
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		joined, err := b.JoinContext(ctx, []string{a.LocalNode().Address()})
		require.Zero(t, joined)
		require.ErrorIs(t, err, context.Canceled)
		synctest.Wait()
		require.Equal(t, 1, a.NumMembers())
	})
}

// The words of the delegate that refuses a join reach the joiner, whichever
// delegate it is and on which side (W89).
func TestJoinerLearnsWhyItWasRejected(t *testing.T) {
	errVeto := errors.New("only on Thursdays")
	veto := func(n *Node) error {
		if n.Name == "joiner" {
			return errVeto
		}
		return nil
	}
	for name, test := range map[string]struct {
		seed, joiner func(*Config)
		remote       bool
	}{
		"remote merge delegate": {
			seed:   func(cfg *Config) { cfg.Merge = mergeFunc(func([]*Node) error { return errVeto }) },
			remote: true,
		},
		"remote alive delegate": {
			seed:   func(cfg *Config) { cfg.Alive = aliveFunc(veto) },
			remote: true,
		},
		"own merge delegate": {
			joiner: func(cfg *Config) { cfg.Merge = mergeFunc(func([]*Node) error { return errVeto }) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				lines := new(logLines)
				use := func(change func(*Config)) func(*Config) {
					return func(cfg *Config) {
						cfg.LogOutput, cfg.PushPullInterval = lines, 0
						if change != nil {
							change(cfg)
						}
					}
				}
				seed := c.node("seed", use(test.seed))
				joiner := c.node("joiner", use(test.joiner))
				joined, err := joiner.Join([]string{seed.LocalNode().Address()})
				synctest.Wait()
				require.Zero(t, joined)
				require.ErrorIs(t, err, ErrRejected)
				require.ErrorContains(t, err, "only on Thursdays")
				var rejected *RejectedError
				require.ErrorAs(t, err, &rejected)
				var remote *RemoteError
				require.Equal(t, test.remote, errors.As(err, &remote))
				if test.remote {
					require.Equal(t, seed.LocalNode().Address(), rejected.By)
					require.Equal(t, seed.LocalNode().Address(), remote.Addr)
					require.ErrorContains(t, err, "remote error: ")
					require.NotEmpty(t, lines.with("[ERR] memberlist: ", "only on Thursdays", "from="))
				} else {
					require.Empty(t, rejected.By)
					require.ErrorIs(t, err, errVeto, "the delegate's own error comes through")
				}
				require.Equal(t, []string{"joiner"}, memberNames(joiner), "nothing was merged")
				if test.remote {
					require.Equal(t, []string{"seed"}, memberNames(seed))
				}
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

// Every reason why a join fails can be told by errors.Is.
func TestCausesOfAFailedJoin(t *testing.T) {
	key, other := make([]byte, 16), []byte("another key, too")
	for name, test := range map[string]struct {
		seed, joiner func(*Config)
		want         error
		text         string
	}{
		"keys differ": {
			seed:   func(cfg *Config) { cfg.SecretKey = key },
			joiner: func(cfg *Config) { cfg.SecretKey = other },
			// The refusal is sealed with the key that the joiner does not have.
			want: ErrDecrypt, text: "no installed keys could decrypt the message",
		},
		"joiner has no keys": {
			seed: func(cfg *Config) { cfg.SecretKey = key },
			want: ErrEncrypted, text: "remote state is encrypted and encryption is not configured",
		},
		"seed has no keys": {
			joiner: func(cfg *Config) { cfg.SecretKey = key },
			// It says that it has none, in clear text.
			want: ErrNotEncrypted, text: "encryption is configured but remote state is not encrypted",
		},
		"seed has no keys, and clear text is taken": {
			joiner: func(cfg *Config) { cfg.SecretKey, cfg.GossipVerifyIncoming = key, false },
			want:   ErrEncrypted, text: "remote error: remote state is encrypted and encryption is not configured",
		},
		"labels differ": {
			seed: func(cfg *Config) { cfg.Label = "blue" }, joiner: func(cfg *Config) { cfg.Label = "red" },
			want: io.EOF, text: "the labels differ",
		},
		"versions": {
			seed: func(cfg *Config) {
				cfg.DelegateProtocolMin, cfg.DelegateProtocolMax, cfg.DelegateProtocolVersion = 2, 3, 2
			},
			joiner: func(cfg *Config) {
				cfg.DelegateProtocolMin, cfg.DelegateProtocolMax, cfg.DelegateProtocolVersion = 1, 3, 1
			},
			want: ErrVersion, text: "Node 'joiner' delegate protocol version (1) is incompatible: [2, 3]",
		},
		"names required": {
			joiner: func(cfg *Config) { cfg.RequireNodeNames = true },
			want:   ErrNodeNameRequired,
			text:   "memberlist: node names are required by configuration but one was not provided",
		},
		"out of time": {
			seed: func(cfg *Config) {
				cfg.Delegate = &hooks{local: func(bool) []byte { time.Sleep(11 * time.Second); return nil }}
			},
			want: ErrTimeout, text: "i/o timeout",
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				use := func(change func(*Config)) func(*Config) {
					return func(cfg *Config) {
						cfg.PushPullInterval = 0
						if change != nil {
							change(cfg)
						}
					}
				}
				seed := c.node("seed", use(test.seed))
				joiner := c.node("joiner", use(test.joiner))
				joined, err := joiner.Join([]string{seed.LocalNode().Address()})
				require.Zero(t, joined)
				require.ErrorIs(t, err, test.want)
				require.ErrorContains(t, err, "failed to join "+seed.LocalNode().Address()+": ")
				require.ErrorContains(t, err, test.text)
				require.Equal(t, []string{"joiner"}, memberNames(joiner))
				time.Sleep(2 * time.Second) // for the callback that is slow
			})
		})
	}
}

func TestNamedSeedsPassWhereNamesAreRequired(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		named := func(cfg *Config) { cfg.RequireNodeNames = true }
		a, b := c.node("n1", named), c.node("n2", named)
		joined, err := b.Join([]string{"n1/" + a.LocalNode().Address()})
		require.NoError(t, err)
		require.Equal(t, 1, joined)
		time.Sleep(10 * time.Second)
		require.Equal(t, 2, a.NumMembers(), "probes name their targets")
	})
}

// A node that left comes back with Join, with a higher incarnation than that of
// its departure. The reference stays away.
func TestNodeThatLeftJoinsAgain(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		events := new(trace)
		nodes := c.grow(4, func(cfg *Config) {
			if cfg.Name == "n1" {
				cfg.Events = events
			}
		})
		gone := nodes[3]
		require.NoError(t, gone.Leave(5*time.Second))
		within(t, 5*time.Second, "all know", func() bool {
			return holdsFor(nodes[0], "n4", StateLeft) && holdsFor(nodes[1], "n4", StateLeft) && holdsFor(nodes[2], "n4", StateLeft)
		})
		synctest.Wait()
		before := incarnationOf(nodes[0], "n4")
		require.NotContains(t, memberNames(gone), "n4")
		events.take()

		joinNode(t, gone, nodes[1])
		require.Contains(t, memberNames(gone), "n4")
		within(t, 5*time.Second, "all see it again", func() bool {
			for _, m := range nodes {
				if !holdsFor(m, "n4", StateAlive) {
					return false
				}
			}
			return true
		})
		require.Greater(t, incarnationOf(nodes[0], "n4"), before)
		require.Equal(t, []string{"join n4"}, events.take())
		require.NoError(t, gone.UpdateNode(5*time.Second), "it is a member as before")
		require.NoError(t, gone.Leave(5*time.Second), "and can leave again")
		within(t, 5*time.Second, "n1 knows", func() bool { return holdsFor(nodes[0], "n4", StateLeft) })
	})
}

// A node that returns contacts the seeds at once, also if its program takes long to hear that it is back.
func TestReturnDoesNotWaitForASlowEventDelegate(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		events := new(trace)
		other, m := c.node("n1"), c.node("n2", func(cfg *Config) { cfg.Events = events })
		require.NoError(t, m.Leave(time.Second))
		release := make(chan struct{})
		defer close(release)
		events.hook = func(string, *Node) { <-release }
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		joined, err := m.JoinContext(ctx, addresses(other))
		require.NoError(t, err)
		require.Equal(t, 1, joined)
	})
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

// The texts of a multierror are those of its parts.
func TestErrorListsAllFailures(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		m := c.node("n1")
		_, err := m.Join([]string{"/a", "/b"})
		require.Equal(t, 2, strings.Count(err.Error(), "empty node name provided"))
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

// A node that cannot announce itself does not come back by Join.
func TestNodeThatCannotComeBack(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		meta := new(metaBox)
		a := c.node("n1")
		m := c.node("n2", func(cfg *Config) { cfg.Delegate = meta })
		joinNode(t, m, a)
		require.NoError(t, m.Leave(time.Second))
		meta.set(string(make([]byte, MetaMaxSize+1)))
		_, err := m.Join([]string{a.LocalNode().Address()})
		require.ErrorIs(t, err, ErrTooLarge)
		require.Equal(t, StateLeft, m.LocalNode().State)
		meta.set("fits")
		joinNode(t, m, a)
		require.Equal(t, "fits", string(statusOf(a, "n2").Node.Meta))
	})
}

// Six nodes that join one after the other know each other before the first periodic
// exchange, with the few sends of the Local preset too.
func TestNodesThatJoinInTurnMissNobody(t *testing.T) {
	t.Parallel()
	clusters := runs(2, 50)
	for name, preset := range map[string]func() *Config{"Local": DefaultLocalConfig, "LAN": DefaultLANConfig} {
		missed := 0
		for seed := range uint64(clusters) {
			bubble(t, func(t *testing.T) {
				c := newMesh(t)
				c.network.SetLatency(50*time.Microsecond, 50*time.Microsecond)
				rng := rand.New(rand.NewPCG(seed, 1))
				for i := range 6 {
					cfg := preset()
					cfg.Name = fmt.Sprint("n", i+1)
					cfg.Transport, cfg.LogOutput = c.network.NewTransport(cfg.Name), io.Discard
					if m := c.start(cfg); i > 0 {
						joinNode(t, m, c.nodes[0])
					}
					time.Sleep(time.Duration(rng.IntN(20)) * time.Millisecond)
				}
				time.Sleep(5 * time.Second)
				if !whole(c.nodes) {
					missed++
				}
			})
		}
		require.Zero(t, missed, "of %d with the %s preset", clusters, name)
	}
}

// W41: a stream with another label is closed without an answer, so this is all that
// a joiner gets to see. It can be told from other failures by errors.Is.
func TestJoinerCanTellThatTheLabelsDiffer(t *testing.T) {
	for name, labels := range map[string][2]string{
		"another label":  {"blue", "red"},
		"none where one": {"blue", ""},
		"one where none": {"", "red"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				seed := c.node("seed", func(cfg *Config) { cfg.Label = labels[0] })
				joiner := c.node("joiner", func(cfg *Config) { cfg.Label = labels[1] })
				_, err := joiner.Join([]string{seed.LocalNode().Address()})
				require.ErrorIs(t, err, ErrLabelMismatch)
				require.ErrorIs(t, err, io.EOF)
				require.ErrorContains(t, err, "the labels differ")
			})
		})
	}
}

// Who closes a TCP connection with input that is not read resets it (W41).
func TestJoinerWithALargeStateCanTellThatTheLabelsDiffer(t *testing.T) {
	t.Parallel()
	seed := loopback("seed")
	seed.Label = "blue"
	joiner := loopback("joiner")
	joiner.Label = "red"
	joiner.EnableCompression = false
	state := make([]byte, 8<<20)
	joiner.Delegate = &hooks{local: func(bool) []byte { return state }}

	address := createOnLoopback(t, seed).LocalNode().Address()
	_, err := createOnLoopback(t, joiner).Join([]string{address})
	require.ErrorIs(t, err, ErrLabelMismatch)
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

// Who refuses a stream does not read the rest of it. What it said of the reason
// reaches the joiner all the same (W48, W89).
func TestRefusalReachesAJoinerWithALargeState(t *testing.T) {
	t.Parallel()
	key := []byte("sixteen bytes ok")
	for name, test := range map[string]struct {
		seed, joiner []byte
		want         error
	}{
		"joiner has no keys": {key, nil, ErrEncrypted},
		"seed has no keys":   {nil, key, ErrNotEncrypted},
	} {
		t.Run(name, func(t *testing.T) {
			seed := loopback("seed")
			seed.SecretKey = test.seed
			joiner := loopback("joiner")
			joiner.SecretKey = test.joiner
			joiner.EnableCompression = false
			state := make([]byte, 8<<20)
			joiner.Delegate = &hooks{local: func(bool) []byte { return state }}

			address := createOnLoopback(t, seed).LocalNode().Address()
			_, err := createOnLoopback(t, joiner).Join([]string{address})
			require.ErrorIs(t, err, test.want)
			require.NotErrorIs(t, err, ErrLabelMismatch)
		})
	}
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

// Many programs without a Delegate set their metadata by writing to the local node before they
// join. The others get it, as from v0.7.0.
func TestMetaWrittenToTheLocalNodeIsSent(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		first, second, late := c.node("n1"), c.node("n2"), c.node("n3")
		second.LocalNode().Meta = []byte("8080")
		joinNode(t, second, first)
		require.Equal(t, "8080", string(statusOf(first, "n2").Node.Meta))
		joinNode(t, late, first)
		require.Equal(t, "8080", string(statusOf(late, "n2").Node.Meta))
		require.Equal(t, "8080", string(second.LocalNode().Meta))
	})
}

// The same meta again is announced, but is no event.
func TestUpdateWithTheSameMetaIsNoEvent(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		events := new(trace)
		nodes := c.grow(2, func(cfg *Config) {
			cfg.Delegate = &hooks{meta: func() []byte { return []byte("same") }}
			if cfg.Name == "n1" {
				cfg.Events = events
			}
		})
		before := incarnationOf(nodes[0], "n1")
		events.take()
		require.NoError(t, nodes[0].UpdateNode(10*time.Second))
		require.Equal(t, before+1, incarnationOf(nodes[0], "n1"))
		require.Empty(t, events.take())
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

func TestUpdateOfALonelyNodeReturnsAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m := newMesh(t).node("n1")
		require.Zero(t, duration(func() { require.NoError(t, m.UpdateNode(0)) }))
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

// Meta over the limit is an error, where v0.7.0 panics, and changes nothing.
func TestUpdateWithTooMuchMetaIsAnError(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		meta := new(metaBox)
		m := newMesh(t).node("n1", func(cfg *Config) { cfg.Delegate = meta })
		meta.set(string(make([]byte, MetaMaxSize)))
		require.NoError(t, m.UpdateNode(time.Second))
		meta.set(string(make([]byte, MetaMaxSize+1)))
		err := m.UpdateNode(time.Second)
		require.ErrorIs(t, err, ErrTooLarge)
		require.ErrorContains(t, err, "Node meta data provided is longer than the limit")
		requireLen(t, m.LocalNode().Meta, MetaMaxSize)
		require.Equal(t, uint32(2), incarnationOf(m, "n1"))
	})
}

// The library keeps a copy of the meta.
func TestMetaIsCopied(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		buf := []byte("abc")
		m := newMesh(t).node("n1", func(cfg *Config) { cfg.Delegate = &hooks{meta: func() []byte { return buf }} })
		copy(buf, "xyz")
		require.Equal(t, "abc", string(m.LocalNode().Meta))
	})
}

// Of two updates at the same time the newest metadata remains, whichever is made first.
func TestNewestMetaRemains(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		meta, events := new(metaBox), new(trace)
		var slow atomic.Bool
		m := c.node("n1", func(cfg *Config) {
			cfg.Events = events
			cfg.Delegate = &hooks{meta: func() []byte {
				text := meta.NodeMeta(MetaMaxSize)
				if slow.Swap(false) {
					time.Sleep(time.Second)
				}
				return text
			}}
		})
		meta.set("old")
		slow.Store(true)
		slower := make(chan error, 1)
		go func() { slower <- m.UpdateNode(0) }()
		synctest.Wait()
		meta.set("new")
		events.take()
		require.NoError(t, m.UpdateNode(0))
		require.NoError(t, <-slower)
		require.Equal(t, "new", string(m.LocalNode().Meta))
		require.Equal(t, []string{"update n1 new"}, events.take())
	})
}

// A node may join others that its own AliveDelegate refuses: they list it, and it does not list them.
func TestJoinOfNodesThatTheOwnDelegateRefuses(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		seed := c.node("seed")
		m := c.node("m", func(cfg *Config) {
			cfg.Alive = aliveFunc(func(n *Node) error {
				if n.Name == "seed" {
					return errors.New("not that one")
				}
				return nil
			})
		})
		joined, err := m.Join([]string{seed.LocalNode().Address()})
		require.NoError(t, err)
		require.Equal(t, 1, joined)
		synctest.Wait() // for the seed, which merges after it has answered
		require.Equal(t, []string{"m"}, memberNames(m))
		require.Equal(t, []string{"m", "seed"}, memberNames(seed))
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

func TestUpdateThatTheAliveDelegateRefuses(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		meta := new(metaBox)
		errVeto := errors.New("not with this meta")
		m := newMesh(t).node("n1", func(cfg *Config) {
			cfg.Delegate = meta
			cfg.Alive = aliveFunc(func(n *Node) error {
				if string(n.Meta) == "bad" {
					return errVeto
				}
				return nil
			})
		})
		meta.set("bad")
		err := m.UpdateNode(time.Second)
		require.ErrorIs(t, err, ErrRejected)
		require.ErrorIs(t, err, errVeto)
		require.Empty(t, m.LocalNode().Meta)
	})
}

// After Leave an update is refused at once; in v0.7.0 it runs into its
// timeout.
func TestUpdateAfterLeaveIsAnError(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		nodes := newMesh(t).grow(2)
		require.NoError(t, nodes[0].Leave(time.Second))
		require.Zero(t, duration(func() { require.ErrorIs(t, nodes[0].UpdateNode(0), ErrLeft) }))
	})
}

// An announcement that is done, or replaced by a newer one, before its caller
// waits is not lost. Nobody here has a time limit.
func TestFinishedUpdatesAreNeverMissed(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newMesh(t)
		nodes := c.grow(3, func(cfg *Config) {
			// The event makes the callers wait for it while the broadcast is sent.
			cfg.Events = &trace{hook: func(string, *Node) { time.Sleep(300 * time.Millisecond) }}
			cfg.GossipInterval = time.Millisecond
		})
		var work sync.WaitGroup
		for _, m := range nodes {
			for range 4 {
				work.Go(func() {
					for range 5 {
						require.NoError(t, m.UpdateNode(0))
					}
				})
			}
		}
		work.Wait()
		for _, m := range nodes {
			// Each update of a caller takes one announcement, which callers may share.
			announced := incarnationOf(m, m.LocalNode().Name) - 1
			require.GreaterOrEqual(t, announced, uint32(5))
			require.LessOrEqual(t, announced, uint32(4*5))
		}
	})
}

// UpdateNode and Forget wait until their news has been gossiped. If the last other member leaves before that, nobody is
// left who could get it, and they return.
func TestNobodyIsWaitedForWhenTheLastOtherMemberHasLeft(t *testing.T) {
	for name, call := range map[string]func(*Memberlist, context.Context) error{
		"UpdateNode": (*Memberlist).UpdateNodeContext,
		"Forget":     func(m *Memberlist, ctx context.Context) error { return m.Forget(ctx, "n3") },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newMesh(t)
				nodes := c.grow(3)
				require.NoError(t, nodes[2].Shutdown())
				time.Sleep(2 * time.Minute) // it is dead, and gets no more gossip
				go func() {
					_ = nodes[1].Leave(0)
					_ = nodes[1].Shutdown()
				}()
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				require.NoError(t, call(nodes[0], ctx))
			})
		})
	}
}

// A program says that it drains and ends, while one of its event callbacks takes long.
func TestUpdateHasLeftWhenItReturnsDuringASlowEvent(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, meta := newMesh(t), new(metaBox)
		a := c.node("a", func(cfg *Config) {
			cfg.Delegate = meta
			cfg.Events = &trace{hook: func(_ string, n *Node) {
				if n.Name == "b" {
					time.Sleep(3 * time.Second)
				}
			}}
		})
		b := c.node("b")
		joinNode(t, a, b)
		meta.set("draining")
		require.NoError(t, a.UpdateNode(10*time.Second))
		synctest.Wait()
		require.Equal(t, "draining", string(b.Member("a").Meta))
		time.Sleep(3 * time.Second)
	})
}

// Member returns nil for a node that has just gone, and programs pass its result on.
func TestANodeThatIsNoMemberIsUnreachable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		m := newMesh(t).node("m")
		gone := m.Member("gone")
		for _, err := range []error{m.SendBestEffort(gone, []byte("x")), m.SendReliable(gone, []byte("x")), m.Sync(t.Context(), gone)} {
			require.ErrorAs(t, err, new(*UnreachableError))
		}
	})
}
