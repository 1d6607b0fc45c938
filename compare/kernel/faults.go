//go:build linux

package kernel

// This file defines the faults that can be injected into a cluster.

import (
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A fault disturbs a cluster for the duration d. It chooses its own victims.
type fault func(c *Cluster, d time.Duration)

// killNodes kills count nodes, one after another.
func killNodes(count int) fault {
	return func(c *Cluster, d time.Duration) {
		nodes, _ := c.pick(count)
		for _, node := range nodes {
			c.kill(node)
			c.wait(d / time.Duration(count))
		}
	}
}

// leaveAndRestart makes count nodes leave, and restarts them at the end of the fault.
func leaveAndRestart(count int) fault {
	return func(c *Cluster, d time.Duration) {
		nodes, _ := c.pick(count)
		for _, node := range nodes {
			p := c.processes[node]
			close(p.exitExpected)
			c.recordKill(node)
			fmt.Fprintln(p.input, leaveLine)
			<-p.exited
			c.processes[node] = nil
		}
		c.wait(d)
		c.start(nodes...)
	}
}

// restartNodes kills count nodes, and restarts them at the end of the fault.
func restartNodes(count int) fault {
	return func(c *Cluster, d time.Duration) {
		nodes, _ := c.pick(count)
		c.kill(nodes...)
		c.wait(d)
		c.start(nodes...)
	}
}

// restartAtNewAddress kills count nodes, and restarts them at new addresses.
func restartAtNewAddress(count int) fault {
	return func(c *Cluster, d time.Duration) {
		nodes, _ := c.pick(count)
		c.kill(nodes...)
		for _, node := range nodes {
			old := c.addresses[node]
			c.addresses[node] = fmt.Sprintf("10.0.%d.%d", 1+c.rand.IntN(250), node+1)
			c.failUnsupported(ip(c.namespaces[node], "address delete "+old+"/16 dev eth0", "address add "+c.addresses[node]+"/16 dev eth0"))
		}
		c.announceSeeds()
		c.wait(d)
		c.start(nodes...)
	}
}

// stallNodes suspends count processes with SIGSTOP. At the end of the fault they resume where they
// left off.
func stallNodes(count int) fault {
	return func(c *Cluster, d time.Duration) {
		nodes, _ := c.pick(count)
		for _, node := range nodes {
			c.recordStopped(node, true)
		}
		c.signal(syscall.SIGSTOP, nodes...)
		c.wait(d)
		c.signal(syscall.SIGCONT, nodes...)
		for _, node := range nodes {
			c.recordStopped(node, false)
		}
	}
}

// starveCPU imitates a CPU quota: count nodes run for only 50 ms of every second, each at a
// different offset. The ground truth treats them as running.
func starveCPU(count int) fault { return stallPeriodically(count, time.Second, 50*time.Millisecond) }

// stallPeriodically lets count nodes run for only part of every period.
func stallPeriodically(count int, period, part time.Duration) fault {
	return func(c *Cluster, d time.Duration) {
		nodes, _ := c.pick(count)
		end := time.Now().Add(d)
		var all sync.WaitGroup
		for _, node := range nodes {
			phase := time.Duration(c.rand.Int64N(int64(period)))
			all.Go(func() {
				for c.wait(phase); time.Now().Before(end) && c.err() == nil; c.wait(part) {
					c.signal(syscall.SIGSTOP, node)
					c.wait(period - part)
					c.signal(syscall.SIGCONT, node)
				}
			})
		}
		all.Wait()
	}
}

// exhaustFiles lowers the file descriptor limit of count nodes to zero, so that they cannot open
// files or sockets, or accept streams.
func exhaustFiles(count int) fault {
	return func(c *Cluster, d time.Duration) {
		nodes, _ := c.pick(count)
		before := make([]unix.Rlimit, count)
		for i, node := range nodes {
			pid := c.processes[node].command.Process.Pid
			c.failUnsupported(unix.Prlimit(pid, unix.RLIMIT_NOFILE, nil, &before[i]))
			c.failUnsupported(unix.Prlimit(pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Max: before[i].Max}, nil))
		}
		c.wait(d)
		for i, node := range nodes {
			c.failUnsupported(unix.Prlimit(c.processes[node].command.Process.Pid, unix.RLIMIT_NOFILE, &before[i], nil))
		}
	}
}

// partition separates count nodes from the rest of the cluster.
func partition(count int) fault {
	return func(c *Cluster, d time.Duration) {
		group, others := c.pick(count)
		c.setReachable(func(i, j int) bool { return slices.Contains(group, i) == slices.Contains(group, j) })
		c.filterFor(d, matchFrames(group, others)+"drop", matchFrames(others, group)+"drop")
		c.setReachable(func(int, int) bool { return true })
	}
}

// disableInterfaces takes down the network interfaces of count nodes.
func disableInterfaces(count int) fault {
	return func(c *Cluster, d time.Duration) {
		nodes, _ := c.pick(count)
		c.setReachable(func(i, j int) bool { return i == j || !slices.Contains(nodes, i) && !slices.Contains(nodes, j) })
		for _, node := range nodes {
			c.failUnsupported(ip(c.namespaces[node], "link set eth0 down"))
		}
		c.wait(d)
		for _, node := range nodes {
			c.failUnsupported(ip(c.namespaces[node], "link set eth0 up"))
		}
		c.setReachable(func(int, int) bool { return true })
	}
}

// dropPackets drops each packet independently with the given probability in percent.
func dropPackets(percent int) fault {
	return func(c *Cluster, d time.Duration) {
		c.filterFor(d, fmt.Sprintf("numgen random mod 100 < %d drop", percent))
	}
}

// blockOneWay prevents count nodes from sending to count other nodes; the opposite direction still
// works. Every pair of nodes can still communicate through the unaffected nodes.
func blockOneWay(count int) fault {
	return func(c *Cluster, d time.Duration) {
		from, others := c.pick(count)
		c.filterFor(d, matchFrames(from, others[:count])+"drop")
	}
}

// dropOutbound drops a percentage of everything that count nodes send.
func dropOutbound(count, percent int) fault {
	return func(c *Cluster, d time.Duration) {
		nodes, _ := c.pick(count)
		part := ""
		if percent < 100 {
			part = fmt.Sprintf("numgen random mod 100 < %d ", percent)
		}
		c.filterFor(d, matchFrames(nodes, c.all())+part+"drop")
	}
}

// blockTCP drops all TCP segments to and from count nodes.
func blockTCP(count int) fault {
	return func(c *Cluster, d time.Duration) {
		nodes, others := c.pick(count)
		c.filterFor(d, matchFrames(nodes, c.all())+"ip protocol tcp drop", matchFrames(others, nodes)+"ip protocol tcp drop")
	}
}

// blockUDP drops all UDP datagrams to and from count nodes, which can still use streams.
func blockUDP(count int) fault {
	return func(c *Cluster, d time.Duration) {
		nodes, others := c.pick(count)
		c.filterFor(d, matchFrames(nodes, c.all())+"ip protocol udp drop", matchFrames(others, nodes)+"ip protocol udp drop")
	}
}

// blackholeTCP drops all TCP segments, so that connection attempts time out.
func blackholeTCP(c *Cluster, d time.Duration) { c.filterFor(d, "ip protocol tcp drop") }

// rejectTCP responds to every TCP segment with a reset.
func rejectTCP(c *Cluster, d time.Duration) {
	c.filterInputs(tcpResetRule)
	c.wait(d)
	c.filterInputs()
}

// tcpResetRule is the nftables rule for rejectTCP. It exempts resets, because they must reach the
// sender.
const tcpResetRule = "tcp flags & rst == 0 reject with tcp reset"

// filterInputs replaces the input rules of every node.
func (c *Cluster) filterInputs(rules ...string) {
	for node := range c.namespaces {
		c.failUnsupported(c.filterInput(node, rules...))
	}
}

// delayPackets delays each packet by a random time of up to most, and delivers it twice with the
// probability duplicates.
func delayPackets(most time.Duration, duplicates float64) fault {
	return func(c *Cluster, d time.Duration) {
		restore, err := c.replaceBridge(switchSpec{MaxDelay: most, Duplicates: duplicates})
		if err != nil {
			c.failUnsupported(err)
			return
		}
		c.wait(d)
		c.failUnsupported(restore())
	}
}

// randomSequence injects randomly chosen faults one after another, with intervals between them.
func randomSequence(faults ...fault) fault {
	return func(c *Cluster, d time.Duration) {
		between := func(low, high int) time.Duration {
			return time.Duration(low+c.rand.IntN(high-low)) * time.Second
		}
		for end := time.Now().Add(d); time.Now().Before(end) && c.err() == nil; c.wait(between(1, 15)) {
			faults[c.rand.IntN(len(faults))](c, between(1, 30))
		}
	}
}

// filterFor applies rules to the bridge for the duration d.
func (c *Cluster) filterFor(d time.Duration, rules ...string) {
	c.failUnsupported(c.filter(rules...))
	c.wait(d)
	c.failUnsupported(c.filter())
}
