package main

// This file runs the commands as processes against nodes on loopback, and has the helpers for that.

import (
	"bufio"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"flag"
	"io"
	"log"
	"math/big"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/stretchr/testify/require"
)

// If this environment variable is set, the test binary runs main instead of the tests.
const asProgram = "MEMBERLIST_TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
	}
	// These tests spend their time waiting, so the default of one test per core is far too low.
	// A -parallel flag on the command line still takes precedence.
	if err := flag.Set("test.parallel", "32"); err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}

func program(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, os.Args[0], args...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "MEMBERLIST_KEY=") })
	cmd.Env = append(cmd.Env, asProgram+"=1", "GORACE=atexit_sleep_ms=0")
	return cmd
}

// runCLI runs the command line tool and returns its output and exit status.
func output(t *testing.T, args ...string) (out, complaints string, status int) {
	t.Helper()
	cmd := program(t.Context(), args...)
	var errs strings.Builder
	cmd.Stderr = &errs
	text, err := cmd.Output()
	if exit := (*exec.ExitError)(nil); err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	return string(text), errs.String(), cmd.ProcessState.ExitCode()
}

type meta string

func (m meta) NodeMeta(int) []byte                { return []byte(m) }
func (meta) NotifyMsg([]byte)                     {}
func (meta) GetBroadcasts(int, int) [][]byte      { return nil }
func (meta) LocalState(bool) []byte               { return nil }
func (meta) MergeRemoteState(_ []byte, join bool) {}

func node(t *testing.T, name string, changes ...func(*memberlist.Config)) *memberlist.Memberlist {
	t.Helper()
	cfg := memberlist.DefaultLocalConfig()
	cfg.Name, cfg.BindAddr, cfg.BindPort, cfg.LogOutput = name, "127.0.0.1", 0, io.Discard
	for _, change := range changes {
		change(cfg)
	}
	m, err := memberlist.Create(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = m.Shutdown() })
	return m
}

// peek prints the members, and escapes hostile names and metadata.
func TestPeek(t *testing.T) {
	t.Parallel()
	m := node(t, "evil\x1b[2J\u009b2J", func(cfg *memberlist.Config) { cfg.Delegate = meta("\x1b]0;title\x07") })
	addr := m.LocalNode().Address()
	out, complaints, status := output(t, "peek", addr)
	require.Zero(t, status, complaints)
	require.NotContains(t, out, "\x1b")
	require.Contains(t, out, `evil\x1b[2J\u009b2J`)
	require.Contains(t, out, "alive")

	out, _, status = output(t, "peek", "-json", addr)
	require.Zero(t, status)
	require.NotContains(t, out, "\u009b")
	var got struct{ Nodes []line }
	require.NoError(t, json.Unmarshal([]byte(out), &got))
	require.Equal(t, "evil\x1b[2J\u009b2J", got.Nodes[0].Name)
	require.Equal(t, 1, m.NumMembers())

	_, complaints, status = output(t, "peek", "-label", "other", addr)
	require.Equal(t, exitError, status)
	require.Contains(t, complaints, "wrong label")
	require.NotContains(t, complaints, "set -label")
	_, complaints, _ = output(t, "peek", node(t, "a", func(cfg *memberlist.Config) { cfg.Label = "lab" }).LocalNode().Address())
	require.Contains(t, complaints, "set -label")
}

// An operator may copy a web server's port from an alert. The error suggests the gossip port
// instead.
func TestPortOfAWebServer(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	go func() {
		if conn, err := listener.Accept(); err == nil {
			_, _ = io.WriteString(conn, "HTTP/1.1 400 Bad Request\r\n\r\n")
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
		}
	}()
	_, port, err := net.SplitHostPort(listener.Addr().String())
	require.NoError(t, err)
	_, complaints, status := output(t, "doctor", "-label", "lab", "127.0.0.1:"+port, "127.0.0.2:"+port)
	require.Equal(t, exitError, status)
	require.Contains(t, complaints, "belongs to a web server")
	require.Contains(t, complaints, ": memberlist doctor -label lab 127.0.0.1 127.0.0.2\n")
	// Some web servers do not respond, but wait for the rest of a request.
	_, complaints, _ = output(t, "peek", "-timeout", "100ms", "127.0.0.1:"+port)
	require.Contains(t, complaints, ": memberlist peek 127.0.0.1\n")
}

// pemFiles writes a CA certificate, a certificate signed by it and its key, and returns the paths.
func pemFiles(t *testing.T) (ca, cert, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
		KeyUsage:    x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}, DNSNames: []string{"node", "other"},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	require.NoError(t, err)
	secret, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	dir := t.TempDir()
	write := func(name, kind string, content []byte) string {
		path := filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: content}), 0o600))
		return path
	}
	cert = write("cert.pem", "CERTIFICATE", der)
	return cert, cert, write("key.pem", "PRIVATE KEY", secret)
}

// startTLSNode starts a node with a TLS transport and a certificate for its name.
func secureNode(t *testing.T, ca, cert, key string) *memberlist.Memberlist {
	t.Helper()
	files, err := memberlist.TLSFiles(cert, key, ca)
	require.NoError(t, err)
	transport, err := memberlist.NewTLSTransport(&memberlist.TLSTransportConfig{
		BindAddr: "127.0.0.1", GetTLS: files, VerifyPeer: memberlist.VerifyNodeName, Logger: log.New(io.Discard, "", 0),
	})
	require.NoError(t, err)
	return node(t, "node", func(cfg *memberlist.Config) { cfg.Transport = transport })
}

// An agent can join a cluster that uses TLS, and ping reaches its nodes.
func TestAgentAndPingOverTLS(t *testing.T) {
	t.Parallel()
	ca, cert, key := pemFiles(t)
	m := secureNode(t, ca, cert, key)
	addr := m.LocalNode().Address()
	flags := []string{"-tls-ca", ca, "-tls-cert", cert, "-tls-key", key}
	out, complaints, status := output(t, append(append([]string{"ping"}, flags...), addr)...)
	require.Zero(t, status, out+complaints)
	require.Equal(t, 1, m.NumMembers(), "the pinger must not become a member")

	agent := program(t.Context(), append([]string{"agent", "-name", "other", "-bind", "127.0.0.1:0", "-join", addr}, flags...)...)
	said := lines(t, agent)
	require.Contains(t, next(t, said), "node other is listening on 127.0.0.1:")
	require.Equal(t, "joined, 2 members", next(t, said))
	require.NoError(t, agent.Process.Signal(os.Interrupt))
	require.NoError(t, agent.Wait())

	_, complaints, status = output(t, "agent", "-bind", "127.0.0.1:0", "-tls-ca", ca)
	require.Equal(t, exitError, status)
	require.Contains(t, complaints, "-tls-cert and -tls-key are required")
}

// The TLS files can be pipes, which can be read only once.
func TestTLSFilesAreReadOnce(t *testing.T) {
	t.Parallel()
	if _, err := os.Stat("/dev/fd"); err != nil {
		t.Skip("this system has no /dev/fd")
	}
	ca, cert, key := pemFiles(t)
	a := secureNode(t, ca, cert, key)
	text, err := os.ReadFile(ca)
	require.NoError(t, err)
	for command, says := range map[string]string{"ping": "ack from", "doctor": "certificate of node"} {
		r, w, err := os.Pipe()
		require.NoError(t, err)
		defer r.Close()
		_, err = w.Write(text)
		require.NoError(t, err)
		require.NoError(t, w.Close())
		cmd := program(t.Context(), command, "-tls-ca", "/dev/fd/3", "-tls-cert", cert, "-tls-key", key, a.LocalNode().Address())
		cmd.ExtraFiles = []*os.File{r}
		found, _ := cmd.CombinedOutput()
		require.Contains(t, string(found), says)
	}
}

// Given the TLS files, peek reads the member list of a node that uses TLS.
func TestPeekOverTLS(t *testing.T) {
	t.Parallel()
	ca, cert, key := pemFiles(t)
	m := secureNode(t, ca, cert, key)
	addr := m.LocalNode().Address()
	flags := []string{"-tls-ca", ca, "-tls-cert", cert, "-tls-key", key, "-tls-name", "node"}
	out, complaints, status := output(t, append(append([]string{"peek"}, flags...), addr)...)
	require.Zero(t, status, complaints)
	require.Contains(t, out, "node")
	flags = flags[:len(flags)-2]
	out, complaints, status = output(t, append(append([]string{"diff"}, flags...), addr, "node/"+addr)...)
	require.Zero(t, status, complaints+out)

	plain := node(t, "plain").LocalNode().Address()
	for complaint, args := range map[string][]string{
		"it speaks TLS":                       {"peek", addr},
		"the node does not speak TLS":         append(append([]string{"peek"}, flags...), plain),
		"rejected the client certificate":     {"peek", "-tls-ca", ca, "-tls-name", "node", addr},
		"valid for node, other, not third":    {"peek", "-tls-ca", ca, "-tls-cert", cert, "-tls-key", key, "third/" + addr},
		"require -tls-ca":                     {"peek", "-tls-name", "node", addr},
		"no such file":                        {"peek", "-tls-ca", ca + "x", addr},
		"has no certificate in PEM format":    {"peek", "-tls-ca", key, addr},
		"failed to find certificate PEM data": {"peek", "-tls-ca", ca, "-tls-cert", key, "-tls-key", key, addr},
	} {
		_, complaints, status := output(t, args...)
		require.Equal(t, exitError, status)
		require.Contains(t, complaints, complaint)
	}
}

// peek exits with status 1 if a member is suspect or dead.
func TestPeekTellsOfTheLostByItsStatus(t *testing.T) {
	t.Parallel()
	a, b := node(t, "a", fixedTimeouts), node(t, "b")
	join(t, b, a)
	addr := a.LocalNode().Address()
	_, complaints, status := output(t, "peek", addr)
	require.Zero(t, status, complaints)
	require.NoError(t, b.Shutdown())
	for _, state := range []memberlist.NodeStateType{memberlist.StateSuspect, memberlist.StateDead} {
		require.Eventually(t, func() bool {
			return slices.ContainsFunc(a.Snapshot(), func(s memberlist.NodeStatus) bool { return s.Node.State >= state })
		}, time.Minute, 20*time.Millisecond)
		out, complaints, status := output(t, "peek", addr)
		require.Equal(t, exitBad, status, complaints)
		require.Regexp(t, `(?m)^b .* (suspect|dead) `, out)
	}
}

// watcher sends the new state of each member that changes to a channel.
type watcher struct{ changes chan memberlist.NodeStateType }

func (watcher) NotifyJoin(*memberlist.Node)        {}
func (watcher) NotifyLeave(*memberlist.Node)       {}
func (watcher) NotifyUpdate(*memberlist.Node)      {}
func (w watcher) NotifyChange(c memberlist.Change) { w.changes <- c.To }

func await(t *testing.T, changes <-chan memberlist.NodeStateType) memberlist.NodeStateType {
	t.Helper()
	select {
	case state := <-changes:
		return state
	case <-time.After(time.Minute):
		t.Fatal("timed out waiting for a state change")
		return 0
	}
}

// diff shows the members that only one of the nodes lists.
func TestDiff(t *testing.T) {
	t.Parallel()
	a, b := node(t, "a"), node(t, "b")
	one, two := a.LocalNode().Address(), b.LocalNode().Address()
	out, _, status := output(t, "diff", one, two)
	require.Equal(t, exitBad, status)
	require.Contains(t, out, two+": not listed")
	out, _, status = output(t, "diff", one, one)
	require.Zero(t, status)
	require.Empty(t, out)
}

// Members can be selected by state and name.
func TestSelection(t *testing.T) {
	t.Parallel()
	a, b, c := node(t, "web-1"), node(t, "web-2"), node(t, "db-1")
	join(t, b, a)
	join(t, c, a)
	require.NoError(t, b.Leave(time.Minute))
	addr := a.LocalNode().Address()
	for args, want := range map[string][]string{
		"-name ^web": {"web-1", "web-2"}, "-state left": {"web-2"}, "-state alive,suspect": {"db-1", "web-1"}, "-state alive -name ^web": {"web-1"},
	} {
		out, complaints, status := output(t, append(append([]string{"peek", "-json"}, strings.Fields(args)...), addr)...)
		require.Zero(t, status, complaints)
		var got struct{ Nodes []line }
		require.NoError(t, json.Unmarshal([]byte(out), &got))
		var names []string
		for _, n := range got.Nodes {
			names = append(names, n.Name)
		}
		require.Equal(t, want, names, args)
	}
	_, complaints, status := output(t, "peek", "-state", "lame", addr)
	require.Equal(t, exitError, status)
	require.Contains(t, complaints, "use alive, suspect, dead or left")
}

// The script for bash completes commands and flags.
func TestCompletion(t *testing.T) {
	t.Parallel()
	bash, err := exec.LookPath("bash")
	if err != nil {
		t.Skip(err)
	}
	script, _, status := output(t, "completion", "bash")
	require.Zero(t, status)
	for typed, want := range map[string]string{"memberlist pe": "peek", "memberlist for": "forget\nforce-leave", "memberlist peek -tls-c": "-tls-ca\n-tls-cert"} {
		cmd := program(t.Context())
		cmd.Path, cmd.Args = bash, []string{"bash", "-c", "memberlist() { " + os.Args[0] + ` "$@"; }` + "\n" + script + `
COMP_WORDS=(` + typed + `) COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
_memberlist
printf '%s\n' "${COMPREPLY[@]}"`}
		out, err := cmd.Output()
		require.NoError(t, err)
		require.Equal(t, want+"\n", string(out))
	}
}

func TestPing(t *testing.T) {
	t.Parallel()
	m := node(t, "a")
	out, complaints, status := output(t, "ping", m.LocalNode().Address())
	require.Zero(t, status, complaints)
	require.Contains(t, out, "ack from "+m.LocalNode().Address())
	require.Equal(t, 1, m.NumMembers(), "the pinger must not become a member")
}

// The ack uses the address family of the ping, even if the host also has an address of the other
// family.
func TestPingReachesNodeThatHasOnlyIPv6(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		t.Skip("no IPv6 loopback: ", err)
	}
	l.Close()
	m := node(t, "a", func(cfg *memberlist.Config) { cfg.BindAddr = "::1" })
	out, complaints, status := output(t, "ping", m.LocalNode().Address())
	require.Zero(t, status, out+complaints)
}

// The ack goes to the ping's source address, because the node may be unable to reach this host's
// own addresses, for example behind a VPN or NAT.
func TestPingIsAnsweredWhereItCameFrom(t *testing.T) {
	t.Parallel()
	listener, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	inside, err := net.Dial("udp", node(t, "a").LocalNode().Address())
	require.NoError(t, err)
	defer inside.Close()
	answers := make(chan error, 1)
	go func() {
		answers <- func() error {
			buf := make([]byte, 1<<16)
			n, from, err := listener.ReadFrom(buf)
			if err != nil {
				return err
			}
			if _, err := inside.Write(buf[:n]); err != nil {
				return err
			}
			_ = inside.SetReadDeadline(time.Now().Add(10 * time.Second))
			if n, err = inside.Read(buf); err != nil {
				return err
			}
			_, err = listener.WriteTo(buf[:n], from)
			return err
		}()
	}()
	out, complaints, status := output(t, "ping", "-timeout", "20s", listener.LocalAddr().String())
	require.NoError(t, <-answers)
	require.Zero(t, status, out+complaints)
}

// A timeout without a unit is in seconds, and 0 selects the same default for all commands.
func TestTimeout(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{"5": 5 * time.Second, "0.5": time.Second / 2, "300ms": 300 * time.Millisecond, "0": 10 * time.Second} {
		c := &command{flags: flag.NewFlagSet("peek", flag.ContinueOnError)}
		c.clusterFlags()
		_, err := c.parse([]string{"-timeout", text}, 0, 0)
		require.NoError(t, err)
		require.Equal(t, want, c.timeout, text)
	}
}

// Addresses in -join get the default port, regardless of the agent's own port.
func TestAgentJoinsAtTheDefaultPort(t *testing.T) {
	got, err := targets("127.0.0.1, web/10.0.0.5:80,fd00::1")
	require.NoError(t, err)
	require.Equal(t, []string{"127.0.0.1:7946", "web/10.0.0.5:80", "[fd00::1]:7946"}, got)
	for list, want := range map[string][]string{
		"127.0.0.1;":                              {"127.0.0.1:7946"},
		"one/127.0.0.1 127.0.0.2\n":               {"one/127.0.0.1:7946", "127.0.0.2:7946"},
		"one/127.0.0.1,Anna's Mac/127.0.0.9:80, ": {"one/127.0.0.1:7946", "Anna's Mac/127.0.0.9:80"},
		"": nil,
	} {
		got, err := targets(list)
		require.NoError(t, err, list)
		require.Equal(t, want, got)
	}
	_, err = targets(",") // "$SEEDS," with SEEDS unset
	require.ErrorContains(t, err, "an unset variable")
}

// Keys can be read from a pipe, so that they never touch a disk.
func TestKeysComeFromPipes(t *testing.T) {
	t.Parallel()
	addr := node(t, "a", func(cfg *memberlist.Config) { cfg.SecretKey = []byte("0123456789abcdef") }).LocalNode().Address()
	for _, command := range []string{"peek", "ping", "doctor"} {
		run := program(t.Context(), command, "-key-file", "/dev/stdin", addr)
		run.Stdin = strings.NewReader("30313233343536373839616263646566\n")
		out, err := run.CombinedOutput()
		require.NoError(t, err, string(out))
	}
}

// The pinger does not need a routable address, even with TLS, so it works on a host without a
// network.
func TestPingAnnouncesNoAddress(t *testing.T) {
	t.Parallel()
	ca, cert, key := pemFiles(t)
	for _, args := range [][]string{nil, {"-tls-ca", ca, "-tls-cert", cert, "-tls-key", key}} {
		c := &command{flags: flag.NewFlagSet("ping", flag.ContinueOnError)}
		c.secure = sync.OnceValues(c.readTLS)
		c.clusterFlags()
		_, err := c.parse(args, 0, 0)
		require.NoError(t, err)
		m, err := c.outsider()
		require.NoError(t, err)
		require.True(t, m.LocalNode().Addr.IsUnspecified())
		require.NoError(t, m.Shutdown())
	}
}

// Every key in the file is tried, so the commands work at any stage of a key rotation.
func TestKeyFile(t *testing.T) {
	t.Parallel()
	addr := node(t, "a", func(cfg *memberlist.Config) { cfg.SecretKey = []byte("0123456789abcdef") }).LocalNode().Address()
	path := filepath.Join(t.TempDir(), "keys")
	keys := "# next\nfedcba98765432100123456789abcdef\n\n# now\n30313233343536373839616263646566\n"
	require.NoError(t, os.WriteFile(path, []byte(keys), 0o600))
	for _, command := range []string{"peek", "ping", "doctor"} {
		out, complaints, status := output(t, command, "-key-file", path, addr)
		require.Zero(t, status, out+complaints)
	}
	for want, args := range map[string][]string{
		"no such file":       {"-key-file", path + "x"},
		"mutually exclusive": {"-key-file", path, "-key", "30313233343536373839616263646566"},
		"use -key-file":      {"-key", path},
	} {
		_, complaints, status := output(t, append(append([]string{"peek"}, args...), addr)...)
		require.Equal(t, exitError, status)
		require.Contains(t, complaints, want)
	}
}

// watch survives a key rotation if the new key is in the key file.
func TestWatchFollowsTheKeyFile(t *testing.T) {
	t.Parallel()
	before, after := []byte("0123456789abcdef"), []byte("fedcba9876543210")
	ring, err := memberlist.NewKeyring(nil, before)
	require.NoError(t, err)
	sealed := func(cfg *memberlist.Config) { cfg.Keyring = ring }
	addr := node(t, "a", sealed).LocalNode().Address()
	path := filepath.Join(t.TempDir(), "keys")
	write := func(key []byte) { require.NoError(t, os.WriteFile(path, []byte(hex.EncodeToString(key)), 0o600)) }
	write(before)
	seen := lines(t, program(t.Context(), "watch", "-key-file", path, "-interval", "50ms", addr))
	require.Contains(t, next(t, seen), "a: alive")

	write(after)
	require.NoError(t, ring.AddKey(after))
	require.NoError(t, ring.UseKey(after))
	require.NoError(t, ring.RemoveKey(before))
	_, err = node(t, "b", sealed).Join([]string{addr})
	require.NoError(t, err)
	require.Contains(t, next(t, seen), "b: alive")
}

// ping explains why it may not have received an ack.
func TestPingExplainsSilence(t *testing.T) {
	t.Parallel()
	key := []byte("0123456789abcdef")
	sealed := node(t, "sealed", func(cfg *memberlist.Config) { cfg.SecretKey, cfg.Label = key, "lab" }).LocalNode().Address()
	ca, cert, private := pemFiles(t)
	secure := secureNode(t, ca, cert, private).LocalNode().Address()
	streams := streamsOnly(t, node(t, "streams").LocalNode().Address())
	for want, args := range map[string][]string{
		"connection refused":            {"127.0.0.1:1"},
		"wrong label":                   {"-key", base64.StdEncoding.EncodeToString(key), sealed},
		"requires a key":                {"-label", "lab", sealed},
		"the key or the label does not": {"-label", "lab", "-key", base64.StdEncoding.EncodeToString([]byte("fedcba9876543210")), sealed},
		"it speaks TLS":                 {secure},
		"not over UDP":                  {streams},
		"is not named two":              {"two/" + node(t, "one").LocalNode().Address()},
		"the node does not speak TLS":   {"-tls-ca", ca, "-tls-cert", cert, "-tls-key", private, streams},
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			out, complaints, status := output(t, append([]string{"ping", "-timeout", "2s"}, args...)...)
			require.Equal(t, exitBad, status, complaints)
			require.Contains(t, out, "no ack")
			require.Contains(t, out, want)
		})
	}
}

// streamsOnly returns the address of a proxy that forwards streams to a node, but not packets.
// Given several addresses, it uses each for one stream in order, and the last one for all further
// streams.
func streamsOnly(t *testing.T, addrs ...string) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			addr := addrs[0]
			addrs = addrs[min(1, len(addrs)-1):]
			go func() {
				defer conn.Close()
				to, err := net.Dial("tcp", addr)
				if err != nil {
					return
				}
				defer to.Close()
				go io.Copy(to, conn)
				_, _ = io.Copy(conn, to)
			}()
		}
	}()
	return listener.Addr().String()
}

func TestKeygen(t *testing.T) {
	t.Parallel()
	out, _, status := output(t, "keygen", "-size", "16")
	require.Zero(t, status)
	key, err := base64.StdEncoding.DecodeString(strings.TrimSpace(out))
	require.NoError(t, err)
	require.Len(t, key, 16)
	_, complaints, status := output(t, "keygen", "-size", "17")
	require.Equal(t, exitError, status)
	require.Contains(t, complaints, "16, 24 or 32")
}

// An agent joins, serves its status page, appears in watch, and leaves when it is interrupted.
func TestAgentAndWatch(t *testing.T) {
	t.Parallel()
	key := []byte("0123456789abcdef")
	m := node(t, "a", func(cfg *memberlist.Config) { cfg.SecretKey, cfg.Label = key, "lab" })
	secret := base64.StdEncoding.EncodeToString(key)
	addr := m.LocalNode().Address()

	watch := program(t.Context(), "watch", "-label", "lab", "-key", secret, "-interval", "50ms", addr)
	seen := lines(t, watch)
	require.Contains(t, next(t, seen), "a: alive at "+addr)

	agent := program(t.Context(), "agent", "-name", "b", "-bind", "127.0.0.1:0", "-join", addr, "-label", "lab", "-key", secret, "-http", "127.0.0.1:0")
	said := lines(t, agent)
	require.Contains(t, next(t, said), "node b is listening on 127.0.0.1:")
	_, page, _ := strings.Cut(next(t, said), "status page at ")
	require.Equal(t, "joined, 2 members", next(t, said))
	answer, err := http.Get(page)
	require.NoError(t, err)
	require.NoError(t, answer.Body.Close())
	require.Equal(t, http.StatusOK, answer.StatusCode)

	require.Contains(t, next(t, seen), "b: alive")
	require.NoError(t, agent.Process.Signal(os.Interrupt))
	require.NoError(t, agent.Wait())
	require.Contains(t, next(t, seen), "b: left")
	require.NoError(t, watch.Process.Signal(os.Interrupt))
	require.NoError(t, watch.Wait())
}

// If a script passes an unset variable as a secret, the agent still runs, but warns that its
// traffic is plaintext.
func TestAgentWarnsOfEmptySecrets(t *testing.T) {
	t.Parallel()
	ca, cert, private := pemFiles(t)
	for _, test := range []struct {
		env, args []string
		warns     bool
	}{
		{nil, nil, false},
		{[]string{"MEMBERLIST_KEY="}, nil, true},
		{nil, []string{"-key="}, true},
		{nil, []string{"-key-file="}, true},
		{nil, []string{"-tls-ca=", "-tls-cert=", "-tls-key="}, true},
		{[]string{"MEMBERLIST_KEY=a54a0102030405060708090a0b0ced15"}, []string{"-key-file=", "-tls-ca="}, false},
		{[]string{"MEMBERLIST_KEY="}, []string{"-tls-ca", ca, "-tls-cert", cert, "-tls-key", private}, false},
	} {
		var logged strings.Builder
		agent := program(t.Context(), append([]string{"agent", "-name", "a", "-bind", "127.0.0.1:0"}, test.args...)...)
		agent.Env, agent.Stderr = append(agent.Env, test.env...), &logged
		require.Contains(t, next(t, lines(t, agent)), "is listening on")
		require.NoError(t, agent.Process.Signal(os.Interrupt))
		require.NoError(t, agent.Wait())
		require.Equal(t, test.warns, strings.Contains(logged.String(), "clear text"), "%v: %s", test, &logged)
	}
}

// startLines starts a command and returns a channel of its output lines.
func lines(t *testing.T, cmd *exec.Cmd) <-chan string {
	t.Helper()
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	all := make(chan string, 100)
	go func() {
		defer close(all)
		for s := bufio.NewScanner(out); s.Scan(); {
			all <- s.Text()
		}
	}()
	return all
}

func next(t *testing.T, all <-chan string) string {
	t.Helper()
	select {
	case text := <-all:
		return text
	case <-time.After(time.Minute):
		t.Fatal("timed out waiting for a line of output")
		return ""
	}
}

func TestUsage(t *testing.T) {
	t.Parallel()
	addr := node(t, "a").LocalNode().Address()
	for _, args := range [][]string{
		{"ping", ""}, {"ping", ":7946"}, {"doctor", addr, ""}, {"doctor", addr, "http://10.0.0.1"}, {"doctor", addr, "10.0.0.1:99999"},
		{"agent", "-bind", "127.0.0.1:0", "-join", ":"}, {"peek", "-timeout", "soon", addr}, {"peek", "-timeout", "-1s", addr}, nil, {"unknown"}, {"peek"}, {"diff", "a"}, {"peek", "-unknown", "a"}, {"peek", "-key", "?", "127.0.0.1:1"}} {
		_, complaints, status := output(t, args...)
		require.Equal(t, exitError, status, args)
		require.NotEmpty(t, complaints)
	}
	for _, command := range []string{"peek", "watch", "why", "ping", "doctor"} {
		_, complaints, _ := output(t, command, "127.0.0.1:7946/tcp") // as Docker writes ports
		require.Contains(t, complaints, "names a protocol", command)
	}
	_, complaints, _ := output(t, "peek", "—json", addr)
	require.Contains(t, complaints, "a typographic dash")
	out, complaints, status := output(t, "peek", "-help")
	require.Zero(t, status)
	require.Empty(t, complaints)
	require.Contains(t, out, "-label")
	out, _, status = output(t, "help")
	require.Zero(t, status)
	require.Contains(t, out, "list the members that a node knows (alias: peek)")
	_, complaints, status = output(t, "agent", "-bind", "127.0.0.1:0", "-join", "127.0.0.1:1")
	require.Equal(t, exitError, status)
	require.Regexp(t, `(?m)^memberlist agent: failed to join 127.0.0.1:1: .*refused$`, complaints)
}
