// Idlenode runs idle nodes on loopback sockets on behalf of the report command. It uses this
// library if built with the tag "ours", and hashicorp/memberlist otherwise.
//
// It prints the addresses of its nodes on one line. An input line with the addresses of the whole
// cluster makes the nodes join. After each input line, which may be empty, it prints its CPU time
// in nanoseconds and its number of voluntary context switches. It exits at the end of the input.
package main

import (
	"bufio"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/memberlist/memberlist/compare/bench/lib"
	"github.com/memberlist/memberlist/compare/internal/wire"
)

// node is a cluster member, or a bare socket that imitates one.
type node interface {
	address() string
	join(cluster []string)
}

func main() {
	count := flag.Int("nodes", 1, "number of nodes in this process")
	first := flag.Int("first", 0, "number in the name of the first node")
	bare := flag.Bool("bare", false, "exchange pings and acks on bare sockets, without a library")
	delegate := flag.Bool("delegate", false, "set a Delegate that has nothing to send")
	broadcaster := flag.Bool("broadcaster", false, "like -delegate, but with a Broadcaster if the library has one")
	flag.Parse()

	newDelegate := func() lib.Delegate {
		switch {
		case *broadcaster:
			return lib.NewBroadcasterOr(idleDelegate{})
		case *delegate:
			return idleDelegate{}
		}
		return nil
	}

	nodes := make([]node, *count)
	for i := range nodes {
		// Nodes of hashicorp/memberlist that start together tick together and share wake-ups, which
		// nodes on separate hosts cannot. A cluster of 64 nodes therefore starts over about a second.
		time.Sleep(rand.N(30 * time.Millisecond))
		if name := fmt.Sprintf("node-%02d.dc1.example", *first+i); *bare {
			nodes[i] = newBareNode(name)
		} else {
			nodes[i] = newMember(name, newDelegate())
		}
		fmt.Print(nodes[i].address(), " ")
	}
	fmt.Println()

	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		if input.Text() != "" {
			for _, n := range nodes {
				n.join(strings.Fields(input.Text()))
			}
		}
		var usage syscall.Rusage
		check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
		fmt.Println(usage.Utime.Nano()+usage.Stime.Nano(), usage.Nvcsw)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// member is a node of the library under test, with the LAN preset.
type member struct{ list *lib.Memberlist }

func newMember(name string, delegate lib.Delegate) member {
	c := lib.DefaultLANConfig()
	c.Name, c.BindAddr, c.BindPort, c.LogOutput = name, "127.0.0.1", 0, lib.LogFile()
	c.Delegate = delegate
	list, err := lib.Create(c)
	check(err)
	return member{list}
}

func (m member) address() string { return m.list.LocalNode().Address() }

func (m member) join(cluster []string) {
	if cluster[0] != m.address() {
		_, err := m.list.Join(cluster[:1])
		check(err)
	}
}

type idleDelegate struct{}

func (idleDelegate) NodeMeta(int) []byte             { return nil }
func (idleDelegate) NotifyMsg([]byte)                {}
func (idleDelegate) GetBroadcasts(int, int) [][]byte { return nil }
func (idleDelegate) LocalState(bool) []byte          { return nil }
func (idleDelegate) MergeRemoteState([]byte, bool)   {}

// bareNode sends a ping to one peer per second and acks the pings that it receives. Its packets
// are prepared in advance, and it neither decodes them nor detects failures.
type bareNode struct {
	conn      *net.UDPConn
	ping, ack []byte
	joined    bool
}

func newBareNode(name string) *bareNode {
	ip := net.IPv4(127, 0, 0, 1).To4()
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: ip})
	check(err)
	const seq = 1 << 30
	n := &bareNode{conn: conn, ping: wire.Ping(seq, name, wire.Member{Name: name, Addr: ip, Port: 7946}), ack: wire.Ack(seq)}
	go n.ackPings()
	return n
}

func (n *bareNode) address() string { return n.conn.LocalAddr().String() }

func (n *bareNode) ackPings() {
	buf := make([]byte, 1500)
	for {
		_, from, err := n.conn.ReadFromUDPAddrPort(buf)
		check(err)
		if buf[0] == n.ping[0] {
			_, err = n.conn.WriteToUDPAddrPort(n.ack, from)
			check(err)
		}
	}
}

func (n *bareNode) join(cluster []string) {
	if n.joined {
		return
	}
	n.joined = true
	self := slices.Index(cluster, n.address())
	peers := slices.Delete(cluster, self, self+1)
	go func() {
		time.Sleep(rand.N(time.Second))
		for range time.Tick(time.Second) {
			_, err := n.conn.WriteToUDPAddrPort(n.ping, netip.MustParseAddrPort(peers[rand.N(len(peers))]))
			check(err)
		}
	}()
}
