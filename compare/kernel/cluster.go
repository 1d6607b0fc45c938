//go:build linux

package kernel

// This file starts, monitors and kills the processes of a cluster.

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

// A Cluster is a group of nodes of one library. Each node is a process in its own network
// namespace. The methods inject faults and record them in the ground truth.
type Cluster struct {
	*network
	*groundTruth
	clusterSpec
	ctx context.Context

	processes []*process // nil for nodes without a process
	addresses []string   // the address of every node, running or not
	victims   []int      // the nodes that the current fault affects; written with mu held

	mu       sync.Mutex
	firstErr error     // the first error of the test setup or of a process
	cpuWaits []float64 // the waits for a CPU that busy processes have reported, in seconds
}

// clusterSpec configures a cluster.
type clusterSpec struct {
	library   string
	size      int
	numTheirs int        // how many nodes, counted from the last, run hashicorp/memberlist
	rand      *rand.Rand // seeded so that all clusters of a schedule get the same faults
	logs      io.Writer  // may be nil
	wrapper   []string   // the command through which each process is started; may be empty

	// newRejoinLoop returns the rejoin loop of a new process. If it is nil, nodes do not rejoin.
	newRejoinLoop func() rejoinLoop
}

// process is the operating system process that runs a node.
type process struct {
	command      *exec.Cmd
	input        io.WriteCloser
	responses    chan message
	exitExpected chan struct{} // closed when the process is meant to exit
	exited       chan struct{}
}

func nodeName(node int) string { return fmt.Sprintf("n%02d", node) }

// newCluster starts a cluster and waits until it has converged.
func newCluster(ctx context.Context, spec clusterSpec) (*Cluster, error) {
	network, err := newNetwork(spec.size)
	if err != nil {
		return nil, err
	}
	c := &Cluster{
		network: network, groundTruth: newGroundTruth(spec.size), clusterSpec: spec,
		ctx: ctx, processes: make([]*process, spec.size),
	}
	for node := range spec.size {
		c.addresses = append(c.addresses, addressOf(node))
	}
	c.start(c.all()...)
	if !c.awaitConvergence(0, time.Minute) {
		c.close()
		return nil, fmt.Errorf("%d nodes did not converge within a minute: %w", spec.size, c.err())
	}
	return c, nil
}

func (c *Cluster) close() {
	c.kill(c.all()...)
	c.network.close()
}

// An UnsupportedError reports that this machine cannot inject a fault.
type UnsupportedError struct{ error }

// failUnsupported records err, unless it is nil, as an UnsupportedError.
func (c *Cluster) failUnsupported(err error) {
	if err != nil {
		c.fail(UnsupportedError{err})
	}
}

// fail records err unless an error has already been recorded.
func (c *Cluster) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.firstErr == nil {
		c.firstErr = err
	}
}

// err returns the context's error if there is one, and otherwise the first recorded error.
func (c *Cluster) err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return c.ctx.Err()
	}
	return c.firstErr
}

// wait sleeps for d, or until the run is interrupted.
func (c *Cluster) wait(d time.Duration) {
	select {
	case <-time.After(d):
	case <-c.ctx.Done():
	}
}

// awaitConvergence waits until all views have been correct for stableFor, counting from now at the
// earliest. It reports whether that stable period began within limit.
func (c *Cluster) awaitConvergence(stableFor, limit time.Duration) bool {
	start := time.Now()
	for time.Since(start) < limit+stableFor && c.err() == nil {
		if since := c.convergedSince(); !since.IsZero() && time.Since(since) >= stableFor && time.Since(start) >= stableFor {
			return true
		}
		c.wait(50 * time.Millisecond)
	}
	return false
}

// all returns the indexes of all nodes.
func (c *Cluster) all() []int {
	all := make([]int, len(c.processes))
	for i := range all {
		all[i] = i
	}
	return all
}

// pick chooses count victims at random, and returns them and the remaining nodes.
func (c *Cluster) pick(count int) (picked, others []int) {
	order := c.rand.Perm(len(c.processes))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.victims = order[:count]
	return order[:count], order[count:]
}

// seedsOf returns the addresses of a node's seeds, which are the first three nodes except itself.
func (c *Cluster) seedsOf(node int) (addresses []string) {
	for seed := range min(3, c.size) {
		if seed != node {
			addresses = append(addresses, c.addresses[seed])
		}
	}
	return addresses
}

// announceSeeds gives every rejoin loop the current addresses of its seeds, as if it resolved their
// names.
func (c *Cluster) announceSeeds() {
	for node, p := range c.processes {
		if p != nil {
			fmt.Fprintln(p.input, seedsPrefix+strings.Join(c.seedsOf(node), " "))
		}
	}
}

// start starts a process for each of the nodes.
func (c *Cluster) start(nodes ...int) {
	for _, node := range nodes {
		spec := nodeSpec{Library: c.library, Name: nodeName(node), Address: c.addresses[node], Seeds: c.seedsOf(node), Log: c.logs != nil}
		if node >= len(c.addresses)-c.numTheirs {
			spec.Library = theirs.Library{}.Name()
		}
		if c.newRejoinLoop != nil {
			spec.Rejoin = c.newRejoinLoop()
		}
		p := &process{responses: make(chan message, 1), exitExpected: make(chan struct{}), exited: make(chan struct{})}
		output, err := c.launch(p, c.namespaces[node], spec)
		if err != nil {
			c.fail(err)
			return
		}
		c.processes[node] = p
		c.recordStart(node, spec.Address)
		go c.readOutput(node, p, output)
	}
}

func (c *Cluster) launch(p *process, namespace string, spec nodeSpec) (output io.Reader, err error) {
	if p.command, err = childCommand(namespace, nodeRole, spec, c.wrapper...); err != nil {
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

// readOutput handles the messages of a process until it exits.
func (c *Cluster) readOutput(node int, p *process, output io.Reader) {
	defer close(p.exited)
	for lines := json.NewDecoder(output); ; {
		var line message
		if lines.Decode(&line) != nil {
			break
		}
		switch {
		case p.isExitExpected():
		case line.Usage != nil:
			p.responses <- line
		case line.CPUWait != nil:
			c.recordCPUWait(*line.CPUWait)
		default:
			c.recordEvent(node, line.Member, line.Address)
		}
	}
	if err := p.command.Wait(); !p.isExitExpected() {
		c.fail(fmt.Errorf("the process of %s exited unexpectedly: %v", nodeName(node), err))
	}
}

func (p *process) isExitExpected() bool {
	select {
	case <-p.exitExpected:
		return true
	default:
		return false
	}
}

func nodeIndex(name string) int {
	number, err := strconv.Atoi(strings.TrimPrefix(name, "n"))
	if err != nil {
		panic("unexpected node name " + name)
	}
	return number
}

// kill kills the processes of the nodes without giving them a chance to leave.
func (c *Cluster) kill(nodes ...int) {
	var ending []*process
	for _, node := range nodes {
		if p := c.processes[node]; p != nil {
			c.processes[node] = nil
			close(p.exitExpected)
			p.command.Process.Kill()
			c.recordKill(node)
			ending = append(ending, p)
		}
	}
	for _, p := range ending {
		<-p.exited
	}
}

// signal sends a signal to the processes of the nodes.
func (c *Cluster) signal(signal syscall.Signal, nodes ...int) {
	for _, node := range nodes {
		if err := c.processes[node].command.Process.Signal(signal); err != nil {
			c.fail(err)
		}
	}
}

// maxUsage returns the highest usage of each resource by any node. Because no fault is active when
// it is called, it also checks that each node's member list agrees with its events.
//
// It asks one node at a time. Measuring a heap takes several garbage collections, and if all nodes
// ran them at once, they would starve the clusters that share the machine.
func (c *Cluster) maxUsage() (most Usage) {
	for node, p := range c.processes {
		if p == nil {
			continue
		}
		files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", p.command.Process.Pid))
		if err != nil {
			c.fail(err)
			continue
		}
		fmt.Fprintln(p.input)
		select {
		case response := <-p.responses:
			most.Goroutines = max(most.Goroutines, response.Usage.Goroutines)
			most.Heap = max(most.Heap, response.Usage.Heap)
			most.Files = max(most.Files, len(files))
			if isPastGracePeriod(c.convergedSince()) {
				c.fail(c.checkMembers(node, response.Members))
			}
		case <-p.exited:
		case <-c.ctx.Done():
		}
	}
	return most
}
