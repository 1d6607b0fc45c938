// Command size runs large clusters on real sockets in one process, and writes a table of the
// results.
//
//	go run ./bench/cmd/size -out results 1000 3000/60ms v0.7.0:300/60ms
//
// Each argument describes a cluster: the number of nodes and, optionally, the interval between
// joins. Without an interval, all nodes join concurrently. Run the command in the compare
// directory, on an otherwise idle machine.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/memberlist/memberlist/compare/internal/cluster"
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/ours"
	"github.com/memberlist/memberlist/compare/internal/node/theirs"
	"github.com/memberlist/memberlist/compare/internal/report"
)

// loopbackCluster is a cluster whose nodes use loopback sockets.
type loopbackCluster struct {
	library        node.Library
	nodes          []node.Node
	addrs          []atomic.Pointer[string] // nil for a node that is not running
	views          *cluster.Views
	falsePositives atomic.Int64
	numDelivered   atomic.Int64 // first deliveries of a broadcast, summed over all nodes
}

// gossipDelegate rebroadcasts each user message the first time it receives it.
type gossipDelegate struct {
	node.NoDelegate
	c     *loopbackCluster
	i     int
	known sync.Map
}

func (p *gossipDelegate) NotifyMsg(msg []byte) {
	if _, known := p.known.LoadOrStore(string(msg), true); !known {
		p.c.numDelivered.Add(1)
		p.c.nodes[p.i].Queue(slices.Clone(msg))
	}
}

func main() {
	log.SetFlags(0)
	var out string
	report.OutVar(&out, "`directory` for size.txt")
	idleTime := flag.Duration("rest", time.Minute, "`time` for which the idle cluster is measured")
	limit := flag.Duration("limit", 10*time.Minute, "maximum `time` to wait for a cluster to converge")
	flag.Parse()
	made := report.Provenance("make size")
	rows := [][]string{{
		"Cluster", "Time to converge after the last join", "Idle CPU time per node per second",
		"Heap per node for each member", "Time to converge after 1% crash", "Time to converge after 10% restart on new ports",
		"Deliveries made at 10 broadcasts/s", "False positives", "Idle traffic per node per second",
	}}
	for _, spec := range flag.Args() {
		row := measure(spec, *idleTime, *limit)
		log.Print(strings.Join(row, " | "))
		rows = append(rows, row)
		if err := report.Write(out, "size.txt", made+"\n"+report.Table(1, rows...)); err != nil {
			log.Fatal(err)
		}
		runtime.GC()
	}
}

// measure runs all phases on the cluster that spec describes, and returns its table row.
func measure(spec string, idleTime, limit time.Duration) []string {
	c := &loopbackCluster{library: ours.Library{}}
	text, isTheirs := strings.CutPrefix(spec, "v0.7.0:")
	if isTheirs {
		c.library = theirs.Library{}
	}
	number, steps, inSteps := strings.Cut(text, "/")
	n, err := strconv.Atoi(number)
	interval, err2 := time.ParseDuration(steps)
	if err != nil || inSteps && err2 != nil {
		log.Fatalf("%s is not of the form [v0.7.0:]NODES[/INTERVAL]", spec)
	}
	library, pace := "This library", "simultaneously"
	if isTheirs {
		library = "v0.7.0"
	}
	if inSteps {
		pace = fmt.Sprintf("%v apart", interval)
	}
	title := fmt.Sprintf("%s, %d nodes join %s", library, n, pace)
	c.nodes, c.addrs, c.views = make([]node.Node, n), make([]atomic.Pointer[string], n), cluster.NewViews(n)
	for i := range n {
		c.start(i)
	}
	defer c.stop(indexRange(0, n))
	var joins sync.WaitGroup
	slots := make(chan bool, 64)
	for i := 1; i < n; i++ {
		time.Sleep(interval)
		joins.Go(func() {
			slots <- true
			defer func() { <-slots }()
			c.join(i)
		})
	}
	joins.Wait()
	row := []string{title, c.awaitConvergence(limit)}
	log.Print(row) // log partial results, because the next steps may be slow
	if row[1] == never {
		return append(row, "", "", "", "", "", strconv.FormatInt(c.falsePositives.Load(), 10), "")
	}
	time.Sleep(idleTime / 2)
	cpu, bytes, since := report.ProcessTime(), loopbackBytes(), time.Now()
	time.Sleep(idleTime)
	nodeSeconds := time.Since(since).Seconds() * float64(n)
	onWire := report.Bytes((loopbackBytes() - bytes) / nodeSeconds)
	row = append(row, report.Nanoseconds(float64(report.ProcessTime()-cpu)/nodeSeconds), report.Bytes(report.HeapInUse()/float64(n*n)))

	killed := indexRange(1, 1+max(1, n/100))
	c.stop(killed)
	row = append(row, c.awaitConvergence(limit))
	log.Print(row)
	for i := n / 2; i < n/2+max(1, n/10); i++ {
		c.stop([]int{i})
		c.start(i)
		c.join(i)
		time.Sleep(time.Duration(n) * restartIntervalPerNode)
	}
	row = append(row, c.awaitConvergence(limit))
	const broadcasts = 100
	for i := range broadcasts {
		c.nodes[0].Queue(fmt.Appendf(nil, "broadcast %d", i))
		time.Sleep(100 * time.Millisecond)
	}
	time.Sleep(5 * time.Second)
	// The expected deliveries include those to the sender.
	delivered := float64(c.numDelivered.Load()) / float64(broadcasts*(n-len(killed)))
	return append(row, fmt.Sprintf("%.2f %%", 100*delivered), strconv.FormatInt(c.falsePositives.Load(), 10), onWire)
}

// loopbackBytes returns the number of bytes received on the loopback interface of this network
// namespace.
func loopbackBytes() (received float64) {
	file, _ := os.ReadFile("/proc/net/dev")
	_, counters, _ := strings.Cut(string(file), "lo:")
	fmt.Sscan(counters, &received)
	return received
}

func indexRange(from, to int) (list []int) {
	for ; from < to; from++ {
		list = append(list, from)
	}
	return list
}

// addrOf returns the loopback address of a node. Every node has its own address, as if it ran on
// its own machine.
func addrOf(i int) string { return fmt.Sprintf("127.1.%d.%d", i/250, i%250+1) }

// start starts node i without joining it to the cluster.
func (c *loopbackCluster) start(i int) {
	changed := func(kind string, m node.Member) {
		switch j := cluster.Number(m.Name); {
		case j == i && kind == "join": // a node's first event reveals its port
			addr := m.Addr
			c.addrs[i].Store(&addr)
			c.views.SetAddr(i, addr)
		case j != i && kind == "leave" && c.addrs[i].Load() != nil && c.views.IsAt(j, m.Addr):
			c.falsePositives.Add(1)
		}
		c.views.Observe(i, kind, m)
	}
	n, err := c.library.Start(node.Options{
		Name: strconv.Itoa(i), BindAddr: addrOf(i), Settings: []string{"BindPort=0"},
		Callbacks: node.Callbacks{Delegate: &gossipDelegate{c: c, i: i}, Changed: changed},
	})
	if err != nil {
		log.Fatal(err)
	}
	c.nodes[i] = n
}

func (c *loopbackCluster) join(i int) {
	for range 100 {
		if joined, _ := c.nodes[i].Join(*c.addrs[0].Load()); joined > 0 {
			return
		}
	}
}

func (c *loopbackCluster) stop(list []int) {
	for _, i := range list {
		c.addrs[i].Store(nil)
		c.views.SetAddr(i, "")
	}
	for _, i := range list {
		_ = c.nodes[i].Shutdown()
	}
}

const never = "never"

// restartIntervalPerNode times the cluster size is the interval between restarts, because every
// node has to process each restart.
const restartIntervalPerNode = 400 * time.Microsecond

// awaitConvergence waits until all views are correct, and returns the time taken as a table cell.
func (c *loopbackCluster) awaitConvergence(limit time.Duration) string {
	if took, converged := c.views.Await(limit); converged {
		return fmt.Sprintf("%.1f s", took.Seconds())
	}
	return never
}
