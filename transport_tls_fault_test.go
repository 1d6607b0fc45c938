package memberlist

// This file tests how a node reports TLS files that no longer load.

import (
	"context"
	"crypto/tls"
	"log"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// startNodeWithTLSFiles starts a node whose GetTLS is the result of wrap for the files in dir.
func (n *tlsNet) startNodeWithTLSFiles(dir string, lines *logBuffer, wrap func(getTLS) getTLS) *Memberlist {
	cfg := DefaultLANConfig()
	cfg.Name = "a"
	cfg.Logger = log.New(lines, "", 0)
	cfg.Transport = n.open("a", func(c *TLSTransportConfig) {
		files, err := TLSFiles(n.writePEM(dir, c.TLS.Certificates[0]))
		require.NoError(n.t, err)
		c.GetTLS = wrap(files)
	})
	return newTestCluster(n.t).start(cfg)
}

type getTLS = func() (*tls.Config, error)

func unwrapped(files getTLS) getTLS { return files }

// cloning returns clones of the files' configurations, as the revoker of docs/tls.md does.
func cloning(files getTLS) getTLS {
	var source, clone *tls.Config
	return func() (*tls.Config, error) {
		latest, err := files()
		if err == nil && latest != source {
			source = latest
			clone = latest.Clone()
		}
		return clone, err
	}
}

// The node is alone, so no connection makes it read the files.
func TestTLSFilesFaultIsReportedUntilItIsRepaired(t *testing.T) {
	otherKey := func(n *tlsNet, path string) error {
		_, keyFile, _ := n.writePEM(n.t.TempDir(), n.issue(n.template("a")))
		return os.Rename(keyFile, path)
	}
	remove := func(_ *tlsNet, path string) error { return os.Remove(path) }
	truncate := func(_ *tlsNet, path string) error { return os.Truncate(path, 100) }
	for name, test := range map[string]struct {
		file   string
		damage func(n *tlsNet, path string) error
		wrap   func(getTLS) getTLS
	}{
		"mismatched key":       {"node.key", otherKey, unwrapped},
		"missing certificate":  {"node.pem", remove, unwrapped},
		"incomplete CA":        {"ca.pem", truncate, unwrapped},
		"cloned configuration": {"node.key", remove, cloning},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				n := newTLSNet(t)
				dir := t.TempDir()
				lines := new(logBuffer)
				h := n.startNodeWithTLSFiles(dir, lines, test.wrap).StatusHandler(StatusOptions{})
				reasons := func() []string { return verdictOf(t, h).Reasons }
				time.Sleep(time.Minute)
				before := reasons()
				path := filepath.Join(dir, test.file)
				good, err := os.ReadFile(path)
				require.NoError(t, err)

				for numFaults := 1; numFaults <= 2; numFaults++ {
					require.NoError(t, test.damage(n, path))
					time.Sleep(2 * maxWarningAge)
					requireLen(t, lines.containing("[WARN] memberlist: The TLS files", test.file), numFaults)
					require.Len(t, reasons(), len(before)+1)
					require.Contains(t, reasons()[len(before)], "its next start would fail")

					require.NoError(t, os.WriteFile(path, good, 0o600))
					time.Sleep(3 * time.Second)
					require.Equal(t, before, reasons())
				}
			})
		})
	}
}

func TestTLSFilesFaultIsHeadlineOfOtherwiseHealthyNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		dir := t.TempDir()
		m := n.startNodeWithTLSFiles(dir, new(logBuffer), unwrapped)
		peer := n.startCluster([]string{"b"}, func(*TLSTransportConfig) {})[0]
		require.NoError(t, os.WriteFile(filepath.Join(dir, "node.key"), nil, 0o600))
		time.Sleep(5 * time.Second)

		joinNode(t, peer, m) // the previous certificate is still in use
		time.Sleep(time.Minute)
		verdict := verdictOf(t, m.StatusHandler(StatusOptions{}))
		require.Equal(t, "TLS files are not usable", verdict.Text)
		require.Equal(t, "warning", verdict.Level)
		require.Equal(t, "Healthy", verdictOf(t, peer.StatusHandler(StatusOptions{})).Text)
	})
}

func TestTLSFilesFaultIsInJournalUntilItIsRepaired(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTLSNet(t)
		dir := t.TempDir()
		m := n.startNodeWithTLSFiles(dir, new(logBuffer), unwrapped)
		client := n.NewTransport("client")
		defer client.Shutdown()
		faults := func() (texts []string) {
			journal, err := PeekJournal(t.Context(), m.LocalNode().Address(), PeekOptions{
				TLS:  n.config("client"),
				Dial: func(ctx context.Context, addr string) (net.Conn, error) { return n.dial(ctx, client, addr) },
			})
			require.NoError(t, err)
			for _, note := range journal.Notes {
				if note.Reason == ReasonTLSFilesUnusable {
					texts = append(texts, note.Node.Name+" "+note.Change.Text())
				}
			}
			return texts
		}
		path := filepath.Join(dir, "node.key")
		require.NoError(t, os.Rename(path, path+".old"))
		time.Sleep(5 * time.Second)
		requireLen(t, faults(), 1)
		require.Contains(t, faults()[0], "a cannot load its TLS files: ")

		require.NoError(t, os.Rename(path+".old", path))
		time.Sleep(5 * time.Second)
		require.Empty(t, faults())
	})
}

// The status of the files must not be mistaken for a request to resume sessions.
func TestTLSFilesDoNotEnableSessionTickets(t *testing.T) {
	ca := newTestCA(t)
	files, err := TLSFiles(ca.writePEM(t.TempDir(), ca.issue(ca.template("a"))))
	require.NoError(t, err)
	setup, err := (&TLSTransportConfig{GetTLS: files}).loadSetup(nil)
	require.NoError(t, err)
	require.True(t, setup.server.SessionTicketsDisabled)
	require.Nil(t, setup.clientConfig("b", "").ClientSessionCache)
}
