//go:build linux

package cli

// This file starts a cluster of processes, and runs the tool against it.

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/hosts/agent"
	"github.com/memberlist/memberlist/compare/interop/child"
	"github.com/memberlist/memberlist/compare/kernel"
)

const (
	clusterSize  = 4
	operatorHost = clusterSize      // the host on which the tool runs
	waitTimeout  = 10 * time.Minute // dskit takes minutes to drop the other half of a cluster
)

// application is a program and its settings.
type application struct {
	name      string
	program   string // the path of an agent, or "serf"
	transport string // the value of -transport
	usesTLS   bool
	label     string

	isMigrated bool // it runs on this library
}

type cluster struct {
	application
	t       *testing.T
	tool    string
	pemFile string
	hosts   *kernel.Hosts
	nodes   [clusterSize]*child.Process // by host
}

// startCluster returns a cluster that the tool has found to be healthy.
func startCluster(t *testing.T, tool string, app application) *cluster {
	hosts, err := kernel.NewHosts(clusterSize + 1)
	require.NoError(t, err)
	t.Cleanup(hosts.Close)
	c := &cluster{application: app, t: t, tool: tool, pemFile: writePEMFile(t), hosts: hosts}
	for host := range clusterSize {
		c.start(host)
	}
	c.awaitReport("a healthy cluster", func(r report) bool { return r.Examined == clusterSize && len(r.Findings) == 0 })
	return c
}

// start starts the node of a host, which joins the node of host 0.
func (c *cluster) start(host int) {
	name := fmt.Sprint("node-", host)
	command := []string{"netns", "exec", c.hosts.Namespace(host), "env", agent.LabelVariable + "=" + c.label}
	if c.usesTLS {
		command = append(command, agent.PEMVariable+"="+c.pemFile)
	}
	if c.program == "serf" {
		// The agent logs to the standard output, which nothing reads.
		c.nodes[host] = child.Start(c.t, "ip", append(command, "serf", "agent", "-log-level", "err",
			"-node", name, "-bind", c.addr(host), "-retry-join", c.addr(0), "-retry-interval", "1s")...)
		return
	}
	c.nodes[host] = child.Start(c.t, "ip", append(command, c.program, name, c.addr(host))...)
	request, err := json.Marshal(agent.Request{Peers: []string{c.addr(0)}})
	require.NoError(c.t, err)
	c.nodes[host].WriteLine(c.t, string(request))
	c.nodes[host].Read(c.t, new([]string), string(request))
}

func (c *cluster) addr(host int) string { return c.hosts.IP(host) + ":7946" }

// flags returns the tool's flags for the given settings.
func (c *cluster) flags(app application) []string {
	flags := []string{"-transport", app.transport, "-label", app.label}
	if app.usesTLS {
		flags = append(flags, "-tls-ca", c.pemFile, "-tls-cert", c.pemFile, "-tls-key", c.pemFile)
	}
	return flags
}

// runOn runs a program on a host, and returns its output and exit status.
func (c *cluster) runOn(host int, args ...string) (out string, status int) {
	command := exec.Command("ip", append([]string{"netns", "exec", c.hosts.Namespace(host)}, args...)...)
	text, err := command.CombinedOutput()
	if !errors.As(err, new(*exec.ExitError)) {
		require.NoError(c.t, err)
	}
	return string(text), command.ProcessState.ExitCode()
}

// run runs a command of the tool with the right flags.
func (c *cluster) run(command string, args ...string) (out string, status int) {
	return c.runOn(operatorHost, slices.Concat([]string{c.tool, command}, c.flags(c.application), args)...)
}

// report is the JSON output of doctor.
type report struct {
	Members, Examined int
	Findings          []finding
	Notes             []string
}

type finding struct {
	Kind, Text, Advice string
	Nodes              []string
}

// hasNote reports whether a note contains text.
func (r report) hasNote(text string) bool { return strings.Contains(strings.Join(r.Notes, "\n"), text) }

// awaitReport runs doctor on the node of host 0 until its report meets a condition.
func (c *cluster) awaitReport(what string, condition func(report) bool) report {
	c.t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for {
		var r report
		out, status := c.run("doctor", "-json", c.addr(0))
		if json.Unmarshal([]byte(out), &r) == nil && condition(r) {
			require.Equal(c.t, min(len(r.Findings), 1), status, out)
			c.t.Logf("%s: %+v", what, r)
			return r
		}
		require.True(c.t, time.Now().Before(deadline), "doctor did not report %s:\n%s\n%s", what, out, &c.nodes[0].Log)
		time.Sleep(2 * time.Second)
	}
}

// peakVirtualBytes returns the largest size that the address space of a host's node has had. Unlike
// the resident size, it includes memory that was allocated but not used.
func (c *cluster) peakVirtualBytes(host int) int64 {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", c.nodes[host].Process.Pid))
	require.NoError(c.t, err)
	_, value, _ := bytes.Cut(status, []byte("VmPeak:"))
	var kibibytes int64
	_, err = fmt.Sscan(string(value), &kibibytes)
	require.NoError(c.t, err)
	return kibibytes << 10
}

// writePEMFile returns the path of a new file as agent.PEMVariable describes it.
func writePEMFile(t *testing.T) string {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), DNSNames: []string{agent.TLSName},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	path := filepath.Join(t.TempDir(), "node.pem")
	content := slices.Concat(
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
	require.NoError(t, os.WriteFile(path, content, 0o600))
	return path
}
