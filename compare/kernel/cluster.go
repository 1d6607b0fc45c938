//go:build linux

package kernel

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node/theirs"
)

// A Cluster is a group of nodes of one library. Each node is a process in a separate network
// namespace. The methods cause faults and record them in the account.
type Cluster struct {
	*network
	*account
	rand    *rand.Rand // the same choices for both libraries
	library string
	logs    io.Writer
	ctx     context.Context

	processes []*process // nil for nodes without a process
	addresses []string   // of all nodes, running or not
	foreign   int        // so many nodes, the last ones, have the other library
	victims   []int      // the nodes that a fault chose; written with mu held

	mu     sync.Mutex
	broken error // the first error of the lab or of a process
}

// process is one process of a node.
type process struct {
	command *exec.Cmd
	input   io.WriteCloser
	answers chan message
	ending  chan struct{} // closed when it is supposed to end
	ended   chan struct{}
}

func nodeName(node int) string { return fmt.Sprintf("n%02d", node) }

// newCluster starts a cluster and waits until all nodes know each other.
func newCluster(ctx context.Context, library string, size int, random *rand.Rand, logs io.Writer) (*Cluster, error) {
	return newMixedCluster(ctx, library, size, 0, random, logs)
}

// newMixedCluster does the same, but the last nodes are of hashicorp/memberlist.
func newMixedCluster(ctx context.Context, library string, size, foreign int, random *rand.Rand, logs io.Writer) (*Cluster, error) {
	network, err := newNetwork(size)
	if err != nil {
		return nil, err
	}
	c := &Cluster{
		network: network, account: newAccount(size), rand: random,
		library: library, foreign: foreign, logs: logs, ctx: ctx, processes: make([]*process, size),
	}
	for node := range size {
		c.addresses = append(c.addresses, addressOf(node))
	}
	c.start(c.all()...)
	if !c.awaitRight(0, time.Minute) {
		c.close()
		return nil, fmt.Errorf("%d nodes did not find each other in a minute: %w", size, c.err())
	}
	return c, nil
}

func (c *Cluster) close() {
	c.kill(c.all()...)
	c.network.close()
}

// Unavailable is the error of a fault that this machine does not support.
type Unavailable struct{ error }

// try records an error as Unavailable.
func (c *Cluster) try(err error) {
	if err != nil {
		c.fail(Unavailable{err})
	}
}

// fail records the first error.
func (c *Cluster) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.broken == nil {
		c.broken = err
	}
}

// err returns the first error, or that of the context.
func (c *Cluster) err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return c.ctx.Err()
	}
	return c.broken
}

// wait waits for the given time, or until the run is interrupted.
func (c *Cluster) wait(d time.Duration) {
	select {
	case <-time.After(d):
	case <-c.ctx.Done():
	}
}

// awaitRight waits until all views have been right for the given time, starting now. It reports
// whether this happened within the limit.
func (c *Cluster) awaitRight(lasting, limit time.Duration) bool {
	start := time.Now()
	for time.Since(start) < limit+lasting && c.err() == nil {
		if since := c.right(); !since.IsZero() && time.Since(since) >= lasting && time.Since(start) >= lasting {
			return true
		}
		c.wait(50 * time.Millisecond)
	}
	return false
}

// all returns the numbers of all nodes.
func (c *Cluster) all() []int {
	all := make([]int, len(c.processes))
	for i := range all {
		all[i] = i
	}
	return all
}

// pick chooses nodes at random, and also returns the others.
func (c *Cluster) pick(count int) (picked, others []int) {
	order := c.rand.Perm(len(c.processes))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.victims = order[:count]
	return order[:count], order[count:]
}

// start starts the processes of nodes, which join some of the first nodes.
func (c *Cluster) start(nodes ...int) {
	for _, node := range nodes {
		spec := nodeSpec{Library: c.library, Name: nodeName(node), Address: c.addresses[node], Log: c.logs != nil}
		if node >= len(c.addresses)-c.foreign {
			spec.Library = theirs.Library{}.Name()
		}
		for seed := range min(3, len(c.addresses)) {
			if seed != node {
				spec.Seeds = append(spec.Seeds, c.addresses[seed])
			}
		}
		p := &process{answers: make(chan message, 1), ending: make(chan struct{}), ended: make(chan struct{})}
		output, err := c.launch(p, c.namespaces[node], spec)
		if err != nil {
			c.fail(err)
			return
		}
		c.processes[node] = p
		c.started(node, spec.Address)
		go c.listen(node, p, output)
	}
}

func (c *Cluster) launch(p *process, namespace string, spec nodeSpec) (output io.Reader, err error) {
	if p.command, err = childCommand(namespace, nodeRole, spec); err != nil {
		return nil, err
	}
	if c.logs != nil {
		p.command.Stderr = c.logs
	}
	if p.input, err = p.command.StdinPipe(); err != nil {
		return nil, err
	}
	if output, err = p.command.StdoutPipe(); err != nil {
		return nil, err
	}
	return output, p.command.Start()
}

// listen reads the messages of a process until it ends.
func (c *Cluster) listen(node int, p *process, output io.Reader) {
	defer close(p.ended)
	for lines := json.NewDecoder(output); ; {
		var line message
		if lines.Decode(&line) != nil {
			break
		}
		switch {
		case p.isEnding():
		case line.Usage != nil:
			p.answers <- line
		default:
			c.told(node, line.Member, line.Address)
		}
	}
	if err := p.command.Wait(); !p.isEnding() {
		c.fail(fmt.Errorf("the process of %s ended by itself: %v", nodeName(node), err))
	}
}

func (p *process) isEnding() bool {
	select {
	case <-p.ending:
		return true
	default:
		return false
	}
}

func numberOf(name string) int {
	number, err := strconv.Atoi(strings.TrimPrefix(name, "n"))
	if err != nil {
		panic("a node has the name " + name)
	}
	return number
}

// kill kills the processes of nodes, which cannot leave before.
func (c *Cluster) kill(nodes ...int) {
	var ending []*process
	for _, node := range nodes {
		if p := c.processes[node]; p != nil {
			c.processes[node] = nil
			close(p.ending)
			p.command.Process.Kill()
			c.killed(node)
			ending = append(ending, p)
		}
	}
	for _, p := range ending {
		<-p.ended
	}
}

// signal sends a signal to the processes of nodes.
func (c *Cluster) signal(signal syscall.Signal, nodes ...int) {
	for _, node := range nodes {
		if err := c.processes[node].command.Process.Signal(signal); err != nil {
			c.fail(err)
		}
	}
}

// mostUsed returns the maximum usage over all nodes. Since nothing else happens at this time,
// it also checks that the member lists of the nodes agree with their events.
func (c *Cluster) mostUsed() (most Usage) {
	for _, p := range c.processes {
		if p != nil {
			fmt.Fprintln(p.input)
		}
	}
	for node, p := range c.processes {
		if p == nil {
			continue
		}
		files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", p.command.Process.Pid))
		if err != nil {
			c.fail(err)
			continue
		}
		select {
		case answer := <-p.answers:
			most.Goroutines = max(most.Goroutines, answer.Usage.Goroutines)
			most.Heap = max(most.Heap, answer.Usage.Heap)
			most.Files = max(most.Files, len(files))
			if lasting(c.right()) {
				c.fail(c.lists(node, answer.Members))
			}
		case <-p.ended:
		case <-c.ctx.Done():
		}
	}
	return most
}
