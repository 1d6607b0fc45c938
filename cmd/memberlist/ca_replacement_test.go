package main

// This file tests "Replace the CA" of docs/tls.md on loopback: the script as it is written, and the
// diagnosis of a replacement that went wrong.

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// writeCA creates a CA in dir, with a certificate and a key for each node and for "admin".
func writeCA(t *testing.T, dir string) {
	require.NoError(t, os.MkdirAll(dir, 0o700))
	write := func(name, kind string, der []byte) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
	}
	var ca *x509.Certificate
	var caKey ed25519.PrivateKey
	for i, name := range []string{"ca", "a", "b", "c", "admin"} {
		public, private, err := ed25519.GenerateKey(rand.Reader)
		require.NoError(t, err)
		template := &x509.Certificate{
			SerialNumber: big.NewInt(int64(i + 1)), Subject: pkix.Name{CommonName: name}, DNSNames: []string{name},
			NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(0, 0, 90),
			IsCA: i == 0, BasicConstraintsValid: true,
		}
		if template.IsCA {
			ca, caKey = template, private
		}
		der, err := x509.CreateCertificate(rand.Reader, template, ca, public, caKey)
		require.NoError(t, err)
		key, err := x509.MarshalPKCS8PrivateKey(private)
		require.NoError(t, err)
		write(name+".pem", "CERTIFICATE", der)
		write(name+".key", "PRIVATE KEY", key)
	}
}

// fileCluster is a cluster of the nodes a, b and c. Its directory holds the files of the current CA,
// those of a new CA in "new", and the files that each node watches under the node's name.
type fileCluster struct {
	t     *testing.T
	dir   string
	nodes []*memberlist.Memberlist
}

func newFileCluster(t *testing.T) *fileCluster {
	c := &fileCluster{t: t, dir: t.TempDir()}
	writeCA(t, c.dir)
	writeCA(t, c.path("new"))
	for _, name := range []string{"a", "b", "c"} {
		require.NoError(t, os.Mkdir(c.path(name), 0o700))
		c.install(name, name+".pem", name+".key", "ca.pem")
		files, err := memberlist.TLSFiles(c.path(name, name+".pem"), c.path(name, name+".key"), c.path(name, "ca.pem"))
		require.NoError(t, err)
		m := startNode(t, name, func(cfg *memberlist.Config) {
			cfg.TLS = &memberlist.TLSTransportConfig{
				GetTLS: files, VerifyPeer: memberlist.VerifyNodeName, HandshakeTimeout: generousTimeout,
			}
		})
		for _, other := range c.nodes {
			join(t, m, other)
		}
		c.nodes = append(c.nodes, m)
	}
	await(t, func() bool { return c.nodes[0].NumMembers() == 3 && c.nodes[1].NumMembers() == 3 })
	return c
}

func (c *fileCluster) path(elements ...string) string {
	return filepath.Join(c.dir, filepath.Join(elements...))
}

// install copies files to a node's directory.
func (c *fileCluster) install(node string, files ...string) {
	for _, file := range files {
		content, err := os.ReadFile(c.path(file))
		require.NoError(c.t, err)
		require.NoError(c.t, os.WriteFile(c.path(node, filepath.Base(file)), content, 0o600))
	}
}

// connectAll opens a new connection from each node to each other node, and returns the errors.
func (c *fileCluster) connectAll() (errs []error) {
	for _, from := range c.nodes {
		for _, to := range c.nodes {
			if from == to {
				continue
			}
			if err := from.SendReliable(to.LocalNode(), []byte("x")); err != nil && !errors.Is(err, memberlist.ErrTimeout) {
				errs = append(errs, err)
			}
		}
	}
	return errs
}

// args returns the arguments that connect a command to node a, with the files of the CA in dir.
func (c *fileCluster) args(dir string) []string {
	return []string{
		"-tls-ca", c.path(dir, "ca.pem"), "-tls-cert", c.path(dir, "admin.pem"), "-tls-key", c.path(dir, "admin.key"),
		c.nodes[0].LocalNode().Address(),
	}
}

// Node c gets its files late, as from a mounted Secret, so a script that does not wait for each
// step causes rejections.
func TestCAReplacementAsInGuide(t *testing.T) {
	t.Parallel()
	bash := findBash(t)
	guide, err := os.ReadFile("../../docs/tls.md")
	require.NoError(t, err)
	_, script, found := strings.Cut(string(guide), "```sh\nset -e\n")
	require.True(t, found)
	script, _, _ = strings.Cut(script, "```")
	self, err := os.Executable()
	require.NoError(t, err)

	c := newFileCluster(t)
	var targets []string
	for _, m := range c.nodes {
		targets = append(targets, m.LocalNode().Name+"/"+m.LocalNode().Address())
	}
	cmd := exec.CommandContext(t.Context(), bash, "-e", "-c", fmt.Sprintf(`nodes=%q
		memberlist() { "$0" "$@" -timeout %v; }
		copy() { if [ "${1%%/*}" = c ]; then (sleep 1; cp "$2" "c/$3") & else cp "$2" "${1%%/*}/$3"; fi; }
		%s`, strings.Join(targets, " "), generousTimeout, script), self)
	var output strings.Builder
	cmd.Dir, cmd.Env, cmd.Stderr = c.dir, cliCommand(t.Context()).Env, &output
	done := make(chan error, 1)
	go func() { done <- cmd.Run() }()
	await(t, func() bool {
		require.Empty(t, c.connectAll())
		return len(done) > 0
	})
	require.NoError(t, <-done, output.String())

	want, err := os.ReadFile(c.path("new", "ca.pem"))
	require.NoError(t, err)
	got, err := os.ReadFile(c.path("c", "ca.pem"))
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.Empty(t, c.connectAll())
	out, stderr, _ := runCLI(t, append([]string{"why"}, c.args("new")...)...)
	require.Contains(t, out, "no incident", stderr)
}

func TestCAReplacementOutOfOrderNamesFaultyNode(t *testing.T) {
	t.Parallel()
	for advice, files := range map[string][]string{
		"Give it a valid certificate":   {"new/c.pem", "new/c.key"},
		"Compare its CA file and clock": {"new/ca.pem"},
	} {
		t.Run(advice, func(t *testing.T) {
			t.Parallel()
			c := newFileCluster(t)
			c.install("c", files...)
			await(t, func() bool { return len(c.connectAll()) == 4 })
			findings := runDoctor(t, c.args("")...)
			require.Equal(t, []string{"c"}, findings["certificate"].Nodes)
			require.Contains(t, findings["certificate"].Advice, advice)
			out, stderr, _ := runCLI(t, append([]string{"why"}, c.args("")...)...)
			require.Contains(t, out, advice, stderr)
		})
	}
}
