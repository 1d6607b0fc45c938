package main

// This file measures idle clusters. The clusters of all libraries and the bare-socket baseline run
// concurrently, so that other load on the machine affects them equally.

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/memberlist/memberlist/compare/internal/report"
)

const (
	clusterSize = 64

	// settleTime is the time from the joins to the measurement. By then the gossip about the joins
	// has ended, and the periodic push/pulls of hashicorp/memberlist have begun.
	settleTime = time.Minute

	// traceTime is how long strace counts system calls.
	traceTime = 5 * time.Second
)

// idleScenario describes how the nodes of a cluster are configured and spread over processes.
type idleScenario struct {
	name      string
	processes int
	flags     []string // extra flags for idlenode
}

var idleScenarios = []idleScenario{
	{"one process", 1, nil},
	{"one process, with a Delegate", 1, []string{"-delegate"}},
	{"a process per node", clusterSize, nil},
	{"a process per node, with a Delegate", clusterSize, []string{"-delegate"}},
	{"a process per node, with a Broadcaster", clusterSize, []string{"-broadcaster"}},
}

// idleProgram is a build of idlenode.
type idleProgram struct {
	name    string
	command []string
}

// measureIdle measures the scenarios that match o.run, and writes idle.txt.
func measureIdle(ctx context.Context, o options, dir string, libraries []library) error {
	pattern, err := regexp.Compile(o.run)
	if err != nil {
		return err
	}
	made := report.Provenance("make bench-idle")
	var programs []idleProgram
	for i, l := range libraries {
		binary := filepath.Join(dir, fmt.Sprint("idlenode", i))
		if err := l.build(ctx, binary, benchPackage+"/cmd/idlenode", "build"); err != nil {
			return err
		}
		programs = append(programs, idleProgram{l.name, []string{binary}})
	}
	programs = slices.Insert(programs, 0, idleProgram{"bare sockets", []string{programs[0].command[0], "-bare"}})

	lines := [][]string{{"Deployment of 64 nodes", "Implementation", "CPU time", "Wake-ups", "System calls", "Relative CPU time of this library"}}
	for _, s := range idleScenarios {
		if !pattern.MatchString(s.name) {
			continue
		}
		log.Print(s.name)
		rows, err := s.measure(ctx, programs, o.rounds, o.idle)
		if err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		log.Print("\n", report.Table(2, slices.Concat(lines[:1], rows)...))
		lines = append(lines, rows...)
	}
	if len(lines) == 1 {
		return fmt.Errorf("nothing matches %q", o.run)
	}
	return report.Write(o.out, "idle.txt", fmt.Sprintf("%s\nMeans per node per second over %d rounds of %s.\n"+
		"The last column is this library's CPU time divided by the row's, with the range over the rounds in parentheses.\n\n%s",
		made, o.rounds, o.idle, report.Table(2, lines...)))
}

// measure runs a cluster of each program and returns a table row for each. The last program is the
// working tree.
func (s idleScenario) measure(ctx context.Context, programs []idleProgram, rounds int, round time.Duration) ([][]string, error) {
	clusters := make([]idleCluster, len(programs))
	for i, p := range programs {
		defer clusters[i].stop()
		if err := clusters[i].start(ctx, slices.Concat(p.command, s.flags), s.processes); err != nil {
			return nil, err
		}
	}
	for wait := settleTime; len(clusters[0].usage) <= rounds; wait = round {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		for i := range clusters {
			if err := clusters[i].sample(); err != nil {
				return nil, err
			}
		}
	}
	var rows [][]string
	tree := &clusters[len(clusters)-1]
	for i, c := range clusters {
		cpu, wakeUps := c.cost(0, rounds)
		ratio := ""
		if i < len(clusters)-1 {
			var ratios []float64
			for r := range rounds {
				ratios = append(ratios, tree.ratioTo(&c, r, r+1))
			}
			ratio = fmt.Sprintf("%.2f (%.2f to %.2f)", tree.ratioTo(&c, 0, rounds), slices.Min(ratios), slices.Max(ratios))
		}
		rows = append(rows, []string{
			s.name, programs[i].name, report.Nanoseconds(cpu), report.Number(wakeUps), report.Number(c.systemCalls(ctx)), ratio,
		})
	}
	return rows, nil
}

// idleCluster holds the processes of one cluster.
type idleCluster struct {
	processes []idleProcess
	usage     []idleUsage // sampled at the start of the first round and at the end of each round
}

type idleProcess struct {
	*exec.Cmd
	in  io.WriteCloser
	out *bufio.Reader
}

// idleUsage is the cumulative resource usage of a cluster's processes at one point in time.
type idleUsage struct {
	at           time.Time
	cpu, wakeUps int64
}

// start starts the processes, and returns when their nodes have joined.
func (c *idleCluster) start(ctx context.Context, command []string, processes int) error {
	var addresses []string
	for i := range processes {
		nodes := clusterSize / processes
		cmd := exec.CommandContext(ctx, command[0], command[1:]...)
		cmd.Args, cmd.Stderr = append(cmd.Args, fmt.Sprint("-nodes=", nodes), fmt.Sprint("-first=", i*nodes)), os.Stderr
		in, err := cmd.StdinPipe()
		if err != nil {
			return err
		}
		out, err := cmd.StdoutPipe()
		if err != nil {
			return err
		}
		if err := cmd.Start(); err != nil {
			return err
		}
		c.processes = append(c.processes, idleProcess{cmd, in, bufio.NewReader(out)})
		line, err := c.processes[i].out.ReadString('\n')
		if err != nil {
			return err
		}
		addresses = append(addresses, strings.Fields(line)...)
	}
	// Join twice, so that every node knows every member. Otherwise hashicorp/memberlist would learn
	// of some members only from later push/pulls, and gossip about them during the measurement.
	for range 2 {
		if _, err := c.request(strings.Join(addresses, " ")); err != nil {
			return err
		}
	}
	return nil
}

func (c *idleCluster) stop() {
	for _, p := range c.processes {
		_ = p.in.Close()
		_ = p.Wait()
	}
}

// request sends a line to each process, and adds up the usage in the responses.
func (c *idleCluster) request(line string) (idleUsage, error) {
	sum := idleUsage{at: time.Now()}
	for _, p := range c.processes {
		if _, err := fmt.Fprintln(p.in, line); err != nil {
			return sum, err
		}
		var cpu, wakeUps int64
		if _, err := fmt.Fscanln(p.out, &cpu, &wakeUps); err != nil {
			return sum, err
		}
		sum.cpu, sum.wakeUps = sum.cpu+cpu, sum.wakeUps+wakeUps
	}
	return sum, nil
}

func (c *idleCluster) sample() error {
	usage, err := c.request("")
	c.usage = append(c.usage, usage)
	return err
}

// cost returns the CPU time in nanoseconds and the wake-ups per node and second between two
// samples.
func (c *idleCluster) cost(from, to int) (cpu, wakeUps float64) {
	a, b := c.usage[from], c.usage[to]
	nodeSeconds := clusterSize * b.at.Sub(a.at).Seconds()
	return float64(b.cpu-a.cpu) / nodeSeconds, float64(b.wakeUps-a.wakeUps) / nodeSeconds
}

// ratioTo returns the CPU time of c divided by the CPU time of other, between two samples.
func (c *idleCluster) ratioTo(other *idleCluster, from, to int) float64 {
	own, _ := c.cost(from, to)
	others, _ := other.cost(from, to)
	return own / others
}

// systemCalls counts the system calls per node and second, and logs them by name. It returns NaN if
// strace is missing or cannot attach. The count is an upper bound, because the Go runtime polls
// while strace delays a thread, and long delays make probes time out.
func (c *idleCluster) systemCalls(ctx context.Context) float64 {
	ctx, cancel := context.WithTimeout(ctx, traceTime)
	defer cancel()
	cmd := exec.CommandContext(ctx, "strace", "--quiet=attach", "--follow-forks", "--summary-only", "--summary-columns=calls,name")
	for _, p := range c.processes {
		cmd.Args = append(cmd.Args, "--attach="+strconv.Itoa(p.Process.Pid))
	}
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	out, err := cmd.CombinedOutput()
	var summary []string
	for line := range bytes.Lines(out) {
		var calls float64
		var name string
		if _, err := fmt.Sscan(string(line), &calls, &name); err != nil {
			continue
		}
		calls /= clusterSize * traceTime.Seconds()
		if name == "total" {
			log.Print("system calls: ", strings.Join(summary, ", "))
			return calls
		}
		if calls >= 0.1 {
			summary = append(summary, name+" "+report.Number(calls))
		}
	}
	log.Printf("system calls are not counted: %v\n%s", err, out)
	return math.NaN()
}
