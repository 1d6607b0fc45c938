package memberlist

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestBatchReadsAllThatWaits(t *testing.T) {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer conn.Close()
	batched, err := newDatagramIO(conn)
	require.NoError(t, err)
	to := conn.LocalAddr().(*net.UDPAddr).AddrPort()
	var sent []outDatagram
	for i := range burst + batchSize + 3 {
		sent = append(sent, outDatagram{buf: []byte{byte(i)}, to: to})
	}
	batched.send(sent)

	var sizes []int
	next := 0
	for next < len(sent) {
		require.NoError(t, batched.receive(func(batch []datagram) {
			sizes = append(sizes, len(batch))
			for _, d := range batch {
				require.Equal(t, sent[next].buf, d.buf)
				next++
			}
		}))
	}
	require.Equal(t, []int{1, 1, batchSize, 3}, sizes, "single ones first, which cost little memory")
}

// A process can have thousands of nodes, so a socket needs no buffers while nothing arrives,
// also after a burst.
func TestIdleSocketsNeedNoBuffers(t *testing.T) {
	const sockets, many = 100, 3 * batchSize
	heap := func() int {
		runtime.GC()
		runtime.GC() // the first one leaves what the pools contain
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	from := openTest(t, newDatagramIO, "127.0.0.1")
	before := heap()
	for range sockets {
		to := openTest(t, newDatagramIO, "127.0.0.1")
		arrived := make(chan bool, many)
		takePackets(&to.ingress, func() func([]datagram) {
			return func(batch []datagram) {
				for range batch {
					arrived <- true
				}
			}
		})
		burst := make([]outDatagram, many)
		for i := range burst {
			burst[i] = outDatagram{buf: []byte{1}, to: to.udpAddr()}
		}
		requireSent(t, from, burst...)
		for range burst {
			receive(t, arrived)
		}
	}
	require.Less(t, (heap()-before)/sockets, readBufferSize/2)
}

func TestBatchReceiveTellsErrors(t *testing.T) {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	batched, err := newDatagramIO(conn)
	require.NoError(t, err)
	// With IP_RECVERR the refusal of the other side becomes an error here.
	raw, err := conn.SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_RECVERR, 1)
	}))
	closed, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	require.NoError(t, closed.Close())
	received := make(chan error)
	go func() { received <- batched.receive(func([]datagram) { t.Error("received something") }) }()
	for err = nil; err == nil; { // one error can mean that only batches are refused
		_, _ = conn.WriteToUDPAddrPort([]byte{1}, closed.LocalAddr().(*net.UDPAddr).AddrPort())
		select {
		case err = <-received:
		default:
			runtime.Gosched()
		}
	}
	require.ErrorIs(t, err, unix.ECONNREFUSED)

	require.NoError(t, conn.Close())
	require.ErrorIs(t, batched.receive(nil), net.ErrClosed)
	_, err = newDatagramIO(new(net.UDPConn))
	require.ErrorIs(t, err, unix.EINVAL)
	forceBuffers(new(net.UDPConn)) // does nothing
}

// Batches are sent on after single calls that were refused.
func TestBatchesAreSentAfterARefusal(t *testing.T) {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer conn.Close()
	sender, err := newDatagramIO(conn)
	require.NoError(t, err)
	raw, err := conn.SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_RECVERR, 1) }))
	own := conn.LocalAddr().(*net.UDPAddr).AddrPort()
	closed, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	require.NoError(t, closed.Close())
	batch := []outDatagram{{buf: []byte{1}, to: own}, {buf: []byte{2}, to: own}, {buf: []byte{3}, to: own}}
	for range 100 { // the call after one to a port that is not open is refused
		_, _ = conn.WriteToUDPAddrPort([]byte{1}, closed.LocalAddr().(*net.UDPAddr).AddrPort())
		sender.send(batch)
		for _, d := range batch {
			require.NoError(t, d.err)
		}
	}
	require.Zero(t, sender.(*batchIO).writesRefused.Load())
}

func TestBuffersAreLarge(t *testing.T) {
	transport := openTest(t, newDatagramIO, "127.0.0.1")
	small, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer small.Close()
	for _, option := range []int{unix.SO_RCVBUF, unix.SO_SNDBUF} {
		size := socketOption(t, transport.udp[0].conn, option)
		require.Greater(t, size, socketOption(t, small, option)-1)
	}
}

func socketOption(t *testing.T, conn *net.UDPConn, option int) (value int) {
	t.Helper()
	raw, err := conn.SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) {
		value, err = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, option)
	}))
	require.NoError(t, err)
	return value
}

// A listener whose queue is full swallows connections.
func TestShutdownEndsDials(t *testing.T) {
	full, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer full.Close()
	raw, err := full.(*net.TCPListener).SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) { _ = unix.Listen(int(fd), 0) }))

	transport, err := openNetTransport(&NetTransportConfig{BindAddrs: []string{"127.0.0.1"}}, testLogger(io.Discard), newDatagramIO)
	require.NoError(t, err)
	const dials = 8
	failed := make(chan error, dials)
	for range dials {
		go func() {
			conn, err := transport.DialTimeout(full.Addr().String(), 0)
			if err == nil {
				conn.Close()
			}
			failed <- err
		}()
	}
	require.NoError(t, transport.Shutdown())
	succeeded := 0
	for range dials {
		if receive(t, failed) == nil {
			succeeded++
		}
	}
	require.Less(t, succeeded, dials)
}

// refusedCall is set in the process of TestPacketsWithoutBatches that has no batches: to the
// error of the system calls for them.
const refusedCall = "MEMBERLIST_TEST_REFUSED"

// Sandboxes and other systems can refuse recvmmsg and sendmmsg, with various errors. Then all
// packets arrive nevertheless, and no line in the log is about it.
func TestPacketsWithoutBatches(t *testing.T) {
	t.Parallel()
	if errno, err := strconv.Atoi(os.Getenv(refusedCall)); err == nil {
		passWithoutBatches(t, unix.Errno(errno))
		return
	}
	for _, errno := range []unix.Errno{unix.EPERM, unix.ENOSYS, unix.EINVAL} {
		t.Run(unix.ErrnoName(errno), func(t *testing.T) {
			refused := exec.Command(os.Args[0], "-test.run=^TestPacketsWithoutBatches$", "-test.v")
			refused.Env = append(os.Environ(), fmt.Sprintf("%s=%d", refusedCall, int(errno)))
			out, err := refused.CombinedOutput()
			require.NoError(t, err, "%s", out)
			if strings.Contains(string(out), "--- SKIP") {
				t.Skipf("%s", out)
			}
		})
	}
}

func passWithoutBatches(t *testing.T, errno unix.Errno) {
	var log lockedBuffer
	newPair := func() (pass func()) {
		open := func() *NetTransport {
			transport, err := openNetTransport(&NetTransportConfig{BindAddrs: []string{"127.0.0.1"}}, testLogger(&log), newDatagramIO)
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, transport.Shutdown()) })
			return transport
		}
		near, far := open(), open()
		arrived := make(chan byte, 3*batchSize)
		takePackets(&far.ingress, func() func([]datagram) {
			return func(batch []datagram) {
				for _, d := range batch {
					arrived <- d.buf[0]
				}
			}
		})
		return func() {
			var batch []outDatagram
			for i := range cap(arrived) {
				batch = append(batch, outDatagram{buf: []byte{byte(i)}, to: far.udpAddr()})
			}
			requireSent(t, near, batch...)
			for i := range cap(arrived) {
				require.EqualValues(t, i, receive(t, arrived))
			}
		}
	}
	before := newPair()
	before()
	refuseCalls(t, errno, unix.SYS_RECVMMSG, unix.SYS_SENDMMSG)
	before() // a program can enter a sandbox later
	before()
	after := newPair()
	after()
	after()
	require.Empty(t, log.String())
}

// refuseCalls makes system calls fail in all threads of this process, for ever.
func refuseCalls(t *testing.T, errno unix.Errno, calls ...uint32) {
	t.Helper()
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}} // the number of the call
	for _, call := range calls {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: call, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(errno)})
	}
	install(t, filter)
}

// refuse makes a system call fail if its first argument has a certain value.
func refuse(t *testing.T, errno unix.Errno, call, argument uint32) {
	t.Helper()
	const firstArgument = 16 // in struct seccomp_data, where the machine has its lower half first
	install(t, []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: call, Jf: 3},
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: firstArgument},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: argument, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(errno)},
	})
}

// install filters the system calls of all threads of this process, for ever. The others are allowed.
func install(t *testing.T, filter []unix.SockFilter) {
	t.Helper()
	filter = append(filter, unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW})
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	require.NoError(t, unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
	_, _, err := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_TSYNC, uintptr(unsafe.Pointer(&program)))
	if err != 0 {
		t.Skip("no filter for system calls: ", err)
	}
}

func (t *NetTransport) udpAddr() netip.AddrPort {
	return t.udp[0].conn.LocalAddr().(*net.UDPAddr).AddrPort()
}

// What is too long for a tunnel on the way arrives in fragments, also if nobody tells the sender how long it may be.
func TestRoutersMayFragment(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		configure(t, "link set lo up")
		for _, bind := range []string{"127.0.0.1", ""} {
			raw, err := net.ListenIP("ip4:udp", &net.IPAddr{IP: net.IPv4(127, 0, 0, 1)})
			require.NoError(t, err)
			defer raw.Close()
			transport := openTest(t, newDatagramIO, bind)
			_, err = transport.WriteTo([]byte("hello"), "127.0.0.1:9")
			require.NoError(t, err)
			packet := make([]byte, 1500)
			_, err = raw.Read(packet) // unlike ReadFrom, Read keeps the IP header
			require.NoError(t, err)
			require.EqualValues(t, 4, packet[0]>>4, "IP version")
			require.Zero(t, packet[6]&0x40, "Don't Fragment flag when bound to %q", bind)
		}
	})
}

// waitForPing pings a node until it answers in time, which a busy machine does not always do.
func waitForPing(t *testing.T, m *Memberlist, name string, ip net.IP) {
	t.Helper()
	require.Eventually(t, func() bool {
		_, err := m.Ping(name, &net.UDPAddr{IP: ip, Port: defaultPort})
		return err == nil
	}, waitLimit, 20*time.Millisecond, "%s at %s", name, ip)
}

// A loopback address among others leads to no other machine, wherever it is in the list.
func TestLoopbackAddressAmongOthers(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		if isNeighbour(t) {
			return
		}
		join := startNeighbour(t, `
			addr add 10.7.0.2/24 dev eth0
			link set eth0 up`, "10.7.0.1", "")
		configure(t, `
			link set lo up
			addr add 10.7.0.1/24 dev eth0
			link set eth0 up`)
		transport, err := NewNetTransport(&NetTransportConfig{BindAddrs: []string{"127.0.0.1", "10.7.0.1"}, BindPort: defaultPort})
		require.NoError(t, err)
		m, _ := networkNode(t, "a", func(c *Config) { c.Transport = transport })
		require.Equal(t, "10.7.0.1", addrOf(m, "a"))
		join()
		waitForAddr(t, m, "b", "10.7.0.2")
		for name, addr := range map[string]string{"b": "10.7.0.2", "a": "127.0.0.1"} {
			waitForPing(t, m, name, net.ParseIP(addr))
		}
	})
}

// Nodes with link-local addresses know each other's without a zone.
func TestLinkLocalAddresses(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		configure(t, `
			link set lo up
			link add eth0 type veth peer name eth1
			addr add fe80::a/64 dev eth0 nodad
			addr add fe80::b/64 dev eth1 nodad
			link set eth0 up
			link set eth1 up`)
		ca := newTestCA(t)
		for _, secure := range []bool{false, true} {
			node := func(name, bind string) *Memberlist {
				m, lines := networkNode(t, name, func(c *Config) {
					c.BindAddr = bind
					if secure {
						c.Transport = ca.tlsTransport(func(c *TLSTransportConfig) {
							c.BindAddr, c.BindPort, c.TLS = bind, defaultPort, ca.config("a", "b", "fe80::a", "fe80::b")
						})
					}
				})
				require.Empty(t, lines.with("[WARN]", "Others cannot reach"))
				return m
			}
			a, b := node("a", "fe80::a%eth0"), node("b", "fe80::b%eth1")
			_, err := b.Join([]string{"[fe80::a%eth1]"})
			require.NoError(t, err)
			for from, to := range map[*Memberlist]*Memberlist{a: b, b: a} {
				require.NoError(t, from.Sync(t.Context(), to.LocalNode()))
				waitForPing(t, from, to.LocalNode().Name, to.LocalNode().Addr)
			}
			require.NoError(t, a.Shutdown())
			require.NoError(t, b.Shutdown())
		}
	})
}

// The sender of a packet is reported as package net would report it, and can be answered there.
func TestPacketSenderOfEachAddressKind(t *testing.T) {
	inOwnNetwork(t, func(t *testing.T) {
		configure(t, "link set lo up\naddr add fe80::1/64 dev lo nodad")
		for _, ip := range []string{"127.0.0.1", "::1", "fe80::1%lo"} {
			for _, bind := range []string{ip, ""} {
				near, far := openTest(t, newDatagramIO, ip), openTest(t, newDatagramIO, bind)
				_, err := near.WriteTo([]byte("ping"), net.JoinHostPort(ip, strconv.Itoa(far.GetAutoBindPort())))
				require.NoError(t, err)
				from := receive(t, far.PacketCh()).From.String()
				require.Equal(t, net.JoinHostPort(ip, strconv.Itoa(near.GetAutoBindPort())), from)
				_, err = far.WriteTo([]byte("ack"), from)
				require.NoError(t, err)
				require.Equal(t, "ack", string(receive(t, near.PacketCh()).Buf))
			}
		}
	})
}
