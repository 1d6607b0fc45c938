package memberlist

// This file tests the parts of NetTransport that need Linux: batched UDP system calls, socket
// options, and addresses and ports that a test sets up in a network namespace.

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

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestNetTransportBatchReadDrainsSocket(t *testing.T) {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer conn.Close()
	batched, err := newDatagramIO(conn)
	require.NoError(t, err)
	to := conn.LocalAddr().(*net.UDPAddr).AddrPort()
	var sent []outDatagram
	for i := range maxSingleReads + mmsgBatchSize + 3 {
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
	require.Equal(t, []int{1, 1, mmsgBatchSize, 3}, sizes, "the first reads must be single ones, which need little memory")
}

// A process can have thousands of nodes, so a socket must not hold buffers while it is idle, even
// after a burst.
func TestNetTransportIdleSocketsHoldNoBuffers(t *testing.T) {
	const many = 3 * mmsgBatchSize
	sockets := numRuns(30, 100)
	from := openTestNetTransport(t, newDatagramIO, "127.0.0.1")
	before := heapSize()
	for range sockets {
		to := openTestNetTransport(t, newDatagramIO, "127.0.0.1")
		arrived := make(chan bool, many)
		takePackets(&to.baseTransport, func() func([]datagram) {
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
	// The last reader may still be handling its batch.
	waitUntil(t, waitLimit, "the sockets have released their buffers", func() bool {
		return int(heapSize()-before)/sockets < readBufferSize/2
	})
}

// reserveClosedUDPPort returns a loopback address that responds to packets as a closed port does,
// and that no other process can bind until the test ends. The port belongs to a connected socket,
// which receives only from its peer.
func reserveClosedUDPPort(t *testing.T) netip.AddrPort {
	t.Helper()
	_, peer := listenAsPeer(t)
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(peer))
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn.LocalAddr().(*net.UDPAddr).AddrPort()
}

func TestNetTransportBatchReadReportsErrors(t *testing.T) {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	batched, err := newDatagramIO(conn)
	require.NoError(t, err)
	// With IP_RECVERR, the ICMP error for a closed port becomes an error on this socket.
	raw, err := conn.SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_RECVERR, 1)
	}))
	closed := reserveClosedUDPPort(t)
	received := make(chan error)
	go func() { received <- batched.receive(func([]datagram) { t.Error("received something") }) }()
	// A single error may be taken to mean only that batched calls are rejected, so keep causing
	// errors.
	for err = nil; err == nil; {
		_, _ = conn.WriteToUDPAddrPort([]byte{1}, closed)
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
	forceBufferSizes(new(net.UDPConn)) // does nothing
}

// Batching stays enabled after isolated system calls have failed with "connection refused".
func TestNetTransportBatchSendSurvivesICMPErrors(t *testing.T) {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer conn.Close()
	sender, err := newDatagramIO(conn)
	require.NoError(t, err)
	raw, err := conn.SyscallConn()
	require.NoError(t, err)
	require.NoError(t, raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_RECVERR, 1) }))
	own := conn.LocalAddr().(*net.UDPAddr).AddrPort()
	closed := reserveClosedUDPPort(t)
	batch := []outDatagram{{buf: []byte{1}, to: own}, {buf: []byte{2}, to: own}, {buf: []byte{3}, to: own}}
	for range 100 { // a send to a closed port makes the next system call fail
		_, _ = conn.WriteToUDPAddrPort([]byte{1}, closed)
		sender.send(batch)
		for _, d := range batch {
			require.NoError(t, d.err)
		}
	}
	require.Zero(t, sender.(*batchIO).numWriteFailures.Load())
}

// The transport's buffers are at least as large as those of a socket that has requested
// socketBufferSize, which the system may cap.
func TestNetTransportEnlargesSocketBuffers(t *testing.T) {
	transport := openTestNetTransport(t, newDatagramIO, "127.0.0.1")
	reference, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer reference.Close()
	require.NoError(t, reference.SetReadBuffer(socketBufferSize))
	require.NoError(t, reference.SetWriteBuffer(socketBufferSize))
	for _, option := range []int{unix.SO_RCVBUF, unix.SO_SNDBUF} {
		size := socketOption(t, transport.udp[0].conn, option)
		require.GreaterOrEqual(t, size, socketOption(t, reference, option))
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

// The dials hang because a listener whose backlog is full ignores new connections.
func TestNetTransportShutdownCancelsDials(t *testing.T) {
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

// deniedSyscallEnv is the environment variable that marks a child process in which a test denies
// system calls. For TestNetTransportFallsBackWithoutBatchSyscalls, it holds the errno with which
// the batched calls fail.
const deniedSyscallEnv = "MEMBERLIST_TEST_REFUSED"

// Sandboxes and other systems may reject recvmmsg and sendmmsg with various errors. All packets
// must still arrive, and nothing is logged about it.
func TestNetTransportFallsBackWithoutBatchSyscalls(t *testing.T) {
	t.Parallel()
	if errno, err := strconv.Atoi(os.Getenv(deniedSyscallEnv)); err == nil {
		checkPacketsWithoutBatchSyscalls(t, unix.Errno(errno))
		return
	}
	selectTest := "-test.run=^" + t.Name() + "$"
	for _, errno := range []unix.Errno{unix.EPERM, unix.ENOSYS, unix.EINVAL} {
		t.Run(unix.ErrnoName(errno), func(t *testing.T) {
			child := exec.Command(os.Args[0], selectTest, "-test.v")
			child.Env = append(os.Environ(), fmt.Sprintf("%s=%d", deniedSyscallEnv, int(errno)))
			out, err := child.CombinedOutput()
			require.NoError(t, err, "%s", out)
			if strings.Contains(string(out), "--- SKIP") {
				t.Skipf("%s", out)
			}
		})
	}
}

func checkPacketsWithoutBatchSyscalls(t *testing.T, errno unix.Errno) {
	var log lockedBuffer
	newPair := func() (pass func()) {
		open := func() *NetTransport {
			transport, err := openNetTransport(&NetTransportConfig{BindAddrs: []string{"127.0.0.1"}},
				testLogger(&log), newDatagramIO)
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, transport.Shutdown()) })
			return transport
		}
		sender, receiver := open(), open()
		arrived := make(chan byte, 3*mmsgBatchSize)
		takePackets(&receiver.baseTransport, func() func([]datagram) {
			return func(batch []datagram) {
				for _, d := range batch {
					arrived <- d.buf[0]
				}
			}
		})
		return func() {
			var batch []outDatagram
			for i := range cap(arrived) {
				batch = append(batch, outDatagram{buf: []byte{byte(i)}, to: receiver.udpAddr()})
			}
			requireSent(t, sender, batch...)
			for i := range cap(arrived) {
				require.EqualValues(t, i, receive(t, arrived))
			}
		}
	}
	before := newPair()
	before()
	denySyscalls(t, errno, unix.SYS_RECVMMSG, unix.SYS_SENDMMSG)
	before() // an application may enter a sandbox after opening its sockets
	before()
	after := newPair()
	after()
	after()
	require.Empty(t, log.String())
}

// denySyscalls makes the given system calls fail permanently in all threads of this process.
func denySyscalls(t *testing.T, errno unix.Errno, calls ...uint32) {
	t.Helper()
	// Load the system call number.
	filter := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}}
	for _, call := range calls {
		filter = append(filter,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: call, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(errno)})
	}
	installSeccompFilter(t, filter)
}

func (t *NetTransport) udpAddr() netip.AddrPort {
	return t.udp[0].conn.LocalAddr().(*net.UDPAddr).AddrPort()
}

// A packet that is too large for a tunnel on its path arrives in fragments, even if the sender is
// never told the path MTU.
func TestNetTransportAllowsFragmentation(t *testing.T) {
	inNetworkNamespace(t, func(t *testing.T) {
		runIPCommands(t, "link set lo up")
		for _, bind := range []string{"127.0.0.1", ""} {
			raw, err := net.ListenIP("ip4:udp", &net.IPAddr{IP: net.IPv4(127, 0, 0, 1)})
			require.NoError(t, err)
			defer raw.Close()
			transport := openTestNetTransport(t, newDatagramIO, bind)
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

// waitForPing pings a node until an ack arrives in time, which does not always happen on a busy
// machine.
func waitForPing(t *testing.T, m *Memberlist, name string, ip net.IP) {
	t.Helper()
	require.Eventually(t, func() bool {
		_, err := m.Ping(name, &net.UDPAddr{IP: ip, Port: defaultPort})
		return err == nil
	}, waitLimit, 20*time.Millisecond, "%s at %s", name, ip)
}

// A loopback address among the bind addresses is not used to reach other machines, wherever it is
// in the list.
func TestNetTransportSkipsLoopbackForRemotePeers(t *testing.T) {
	inNetworkNamespace(t, func(t *testing.T) {
		if runAsNeighbor(t) {
			return
		}
		join := startNeighbor(t, neighbor{
			setup: `
				addr add 10.7.0.2/24 dev eth0
				link set eth0 up`,
			seed: "10.7.0.1",
		})
		runIPCommands(t, `
			link set lo up
			addr add 10.7.0.1/24 dev eth0
			link set eth0 up`)
		transport, err := NewNetTransport(&NetTransportConfig{BindAddrs: []string{"127.0.0.1", "10.7.0.1"}, BindPort: defaultPort})
		require.NoError(t, err)
		m, _ := startWildcardNode(t, "a", func(c *Config) { c.Transport = transport })
		require.Equal(t, "10.7.0.1", memberIP(m, "a"))
		join()
		waitForMemberIP(t, m, "b", "10.7.0.2")
		for name, addr := range map[string]string{"b": "10.7.0.2", "a": "127.0.0.1"} {
			waitForPing(t, m, name, net.ParseIP(addr))
		}
	})
}

// Nodes with link-local addresses know each other's addresses without a zone.
func TestTransportSupportsLinkLocalAddresses(t *testing.T) {
	inNetworkNamespace(t, func(t *testing.T) {
		runIPCommands(t, `
			link set lo up
			link add eth0 type veth peer name eth1
			addr add fe80::a/64 dev eth0 nodad
			addr add fe80::b/64 dev eth1 nodad
			link set eth0 up
			link set eth1 up`)
		ca := newTestCA(t)
		for _, secure := range []bool{false, true} {
			node := func(name, bind string) *Memberlist {
				m, lines := startWildcardNode(t, name, func(c *Config) {
					c.BindAddr = bind
					if secure {
						c.Transport = ca.tlsTransport(func(c *TLSTransportConfig) {
							c.BindAddr, c.BindPort, c.TLS = bind, defaultPort, ca.config("a", "b", "fe80::a", "fe80::b")
						})
					}
				})
				require.Empty(t, lines.containing("[WARN]", "Others cannot reach"))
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

// A packet's sender is reported as package net would report it, and a reply to that address
// arrives.
func TestNetTransportReportsSenderOfEachAddressKind(t *testing.T) {
	inNetworkNamespace(t, func(t *testing.T) {
		runIPCommands(t, "link set lo up\naddr add fe80::1/64 dev lo nodad")
		// Linux adds the route to a new IPv6 address in the background, and drops packets until then.
		waitUntil(t, waitLimit, "fe80::1 has a local route", func() bool {
			routes, err := exec.Command("ip", "-6", "route", "show", "table", "local").Output()
			require.NoError(t, err)
			return strings.Contains(string(routes), "local fe80::1 ")
		})
		for _, ip := range []string{"127.0.0.1", "::1", "fe80::1%lo"} {
			for _, bind := range []string{ip, ""} {
				sender, receiver := openTestNetTransport(t, newDatagramIO, ip), openTestNetTransport(t, newDatagramIO, bind)
				_, err := sender.WriteTo([]byte("ping"), net.JoinHostPort(ip, strconv.Itoa(receiver.GetAutoBindPort())))
				require.NoError(t, err)
				from := receive(t, receiver.PacketCh()).From.String()
				require.Equal(t, net.JoinHostPort(ip, strconv.Itoa(sender.GetAutoBindPort())), from)
				_, err = receiver.WriteTo([]byte("ack"), from)
				require.NoError(t, err)
				require.Equal(t, "ack", string(receive(t, sender.PacketCh()).Buf))
			}
		}
	})
}

// Every port that the system assigns for TCP is taken for UDP, as in a block that Hyper-V reserves.
func TestNetTransportEscapesReservedPortBlock(t *testing.T) {
	inNetworkNamespace(t, func(t *testing.T) {
		runIPCommands(t, "link set lo up")
		skipIfUnavailable(t, "its own range of ephemeral ports",
			os.WriteFile("/proc/sys/net/ipv4/ip_local_port_range", []byte("40000 40099"), 0))
		for i := range 100 {
			conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 40000 + i})
			require.NoError(t, err)
			defer conn.Close()
		}
		createOnLoopback(t, loopbackConfig("a"))
	})
}
