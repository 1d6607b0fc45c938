package snippets

// This file runs the nodes of a variant as processes, and reads what they print.

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

const (
	// The ports are fixed, because a node needs its seed's port before the seed has printed anything.
	// They are below the ephemeral range, so that no connection can occupy them.
	firstPort = 17946
	maxNodes  = 4 // per cluster

	awaitTimeout = 30 * time.Second
)

// A cluster is the running nodes of one variant. The first node is the seed of the others.
type cluster struct {
	t         *testing.T
	buildDir  string
	outputDir string // has a file with the standard output and the log of each node
	variant   int
	nodes     map[string]*exec.Cmd
}

// startCluster starts the nodes a, b and c of a variant, and waits until they have joined.
func startCluster(t *testing.T, buildDir string, variant int) *cluster {
	c := &cluster{
		t:         t,
		buildDir:  buildDir,
		outputDir: t.TempDir(),
		variant:   variant,
		nodes:     make(map[string]*exec.Cmd),
	}
	c.start("a")
	c.awaitCondition("a", "listen", func() bool {
		conn, err := net.Dial("tcp", c.seedAddress())
		return err == nil && conn.Close() == nil
	})
	c.start("b")
	c.start("c")
	for name := range c.nodes {
		c.awaitOnAll("observed: " + name + " alive")
	}
	return c
}

func (c *cluster) seedPort() int       { return firstPort + c.variant*maxNodes }
func (c *cluster) seedAddress() string { return "127.0.0.1:" + strconv.Itoa(c.seedPort()) }

// start starts a node with the tutorial's arguments. The node is killed at the end of the test.
func (c *cluster) start(name string) {
	args := []string{"-name", name, "-port", strconv.Itoa(c.seedPort() + len(c.nodes))}
	if len(c.nodes) > 0 {
		args = append(args, c.seedAddress())
	}
	output, err := os.Create(filepath.Join(c.outputDir, name))
	if err != nil {
		c.t.Fatal(err)
	}
	defer output.Close()
	node := exec.Command(filepath.Join(c.buildDir, "hello"), args...)
	node.Dir = c.buildDir
	node.Env = append(os.Environ(), fmt.Sprint("VARIANT=", c.variant))
	node.Stdout = output
	node.Stderr = output
	if err := node.Start(); err != nil {
		c.t.Fatal(err)
	}
	c.nodes[name] = node
	c.t.Cleanup(func() {
		_ = node.Process.Kill() // both calls fail after interrupt
		_ = node.Wait()
	})
}

// interrupt presses Ctrl-C for a node, which must then exit with status 0.
func (c *cluster) interrupt(name string) {
	node := c.nodes[name]
	if err := node.Process.Signal(os.Interrupt); err != nil {
		c.t.Fatal(err)
	}
	timer := time.AfterFunc(awaitTimeout, func() { _ = node.Process.Kill() })
	defer timer.Stop()
	if err := node.Wait(); err != nil {
		c.t.Fatalf("%s did not stop cleanly: %v\n%s", name, err, c.output(name))
	}
}

func (c *cluster) output(name string) string {
	text, err := os.ReadFile(filepath.Join(c.outputDir, name))
	if err != nil {
		c.t.Fatal(err)
	}
	return string(text)
}

// hasPrinted reports whether a node has printed a line that begins with prefix.
func (c *cluster) hasPrinted(name, prefix string) bool {
	return strings.Contains("\n"+c.output(name), "\n"+prefix)
}

// await waits until a node has printed a line that begins with prefix.
func (c *cluster) await(name, prefix string) {
	c.awaitCondition(name, "print "+strconv.Quote(prefix), func() bool { return c.hasPrinted(name, prefix) })
}

func (c *cluster) awaitOnAll(prefix string) {
	for name := range c.nodes {
		c.await(name, prefix)
	}
}

func (c *cluster) awaitCondition(name, action string, isDone func() bool) {
	deadline := time.Now().Add(awaitTimeout)
	for !isDone() {
		if time.Now().After(deadline) {
			c.t.Fatalf("%s did not %s:\n%s", name, action, c.output(name))
		}
		time.Sleep(100 * time.Millisecond)
	}
}
