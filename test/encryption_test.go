package test

// This file tests clusters with encryption or a label.

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

var (
	firstKey  = []byte("\xfb\xff\x3e3456789abcdef0123456789abcdef")
	secondKey = []byte("fedcba9876543210")
)

// The steps in docs/security.md introduce or change a label without partitioning the cluster, with
// and without encryption.
func TestLabelRolloutKeepsClusterConnected(t *testing.T) {
	t.Parallel()
	for _, key := range [][]byte{nil, make([]byte, 16)} {
		var steps []func(*memberlist.Config)
		for _, step := range []struct {
			label string
			skip  bool
		}{{"", true}, {"shop", true}, {"shop", false}, {"shop", true}, {"shop-2", true}, {"shop-2", false}} {
			steps = append(steps, func(cfg *memberlist.Config) {
				cfg.SecretKey, cfg.Label, cfg.SkipInboundLabelCheck = key, step.label, step.skip
			})
		}
		rollOut(t, func(cfg *memberlist.Config) { cfg.SecretKey = key }, steps)
	}
}

// The steps in docs/security.md enable encryption without partitioning the cluster.
func TestEncryptionRolloutKeepsClusterConnected(t *testing.T) {
	t.Parallel()
	var steps []func(*memberlist.Config)
	for _, step := range []struct{ outgoing, incoming bool }{{false, false}, {true, false}, {true, true}} {
		steps = append(steps, func(cfg *memberlist.Config) {
			cfg.SecretKey, cfg.GossipVerifyOutgoing, cfg.GossipVerifyIncoming = make([]byte, 16), step.outgoing, step.incoming
		})
	}
	rollOut(t, func(*memberlist.Config) {}, steps)
}

// rollOut performs a rolling restart of a cluster for each step, and checks that every node keeps
// listing all members, and that packets still pass in both directions.
func rollOut(t *testing.T, first func(*memberlist.Config), steps []func(*memberlist.Config)) {
	runClusterSerial(t, func(t *testing.T, c *cluster) {
		c.grow(4, first)
		for _, step := range steps {
			for i := range c.nodes {
				joinNode(t, c.restart(i, step), c.nodes[(i+1)%len(c.nodes)])
				for range numRuns(3, 40) {
					time.Sleep(time.Second)
					for _, m := range c.nodes {
						require.Equal(t, len(c.nodes), m.NumMembers())
					}
				}
				for _, peer := range c.nodes[i].Members() {
					_, err := c.nodes[i].Ping(peer.Name, udpAddr(peer))
					require.NoError(t, err)
				}
			}
		}
	})
}

// The steps in docs/security.md shut out a node that keeps running with the old key, and the other
// nodes never remove each other.
func TestKeyReplacementShutsOutRunningNode(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		var keyrings []*memberlist.Keyring
		inbox := new(inboxDelegate)
		nodes, changes := c.growRecorded(4, func(cfg *memberlist.Config) {
			keyring, err := memberlist.NewKeyring(nil, firstKey)
			require.NoError(t, err)
			keyrings = append(keyrings, keyring)
			cfg.Keyring = keyring
			cfg.Delegate = inbox
		})
		staying, unwanted := nodes[:3], nodes[3]
		applyStep := func(step func(*memberlist.Keyring, []byte) error, key []byte) {
			for i := range staying {
				require.NoError(t, step(keyrings[i], key))
				time.Sleep(20 * time.Second)
			}
		}
		sendFromUnwanted := func() (delivered []string) {
			require.NoError(t, unwanted.SendBestEffort(staying[0].LocalNode(), []byte("packet")))
			require.Error(t, unwanted.SendReliable(staying[0].LocalNode(), []byte("stream")), "it cannot decrypt an ack")
			synctest.Wait()
			return inbox.take()
		}

		applyStep((*memberlist.Keyring).AddKey, secondKey)
		applyStep((*memberlist.Keyring).UseKey, secondKey)
		require.ElementsMatch(t, []string{"packet", "stream"}, sendFromUnwanted())
		applyStep((*memberlist.Keyring).RemoveKey, firstKey)
		require.Empty(t, sendFromUnwanted())

		waitUntil(t, time.Minute, "n4 is removed", func() bool { return staying[0].NumMembers() == len(staying) })
		require.NoError(t, staying[0].Forget(t.Context(), "n4"))
		_, err := unwanted.Join(addresses(staying...))
		require.Error(t, err)
		time.Sleep(2 * time.Minute)
		names := localNodeNames(staying)
		for i, m := range staying {
			require.Equal(t, names, memberNames(m))
			require.Empty(t, m.Lost())
			require.Zero(t, changes[names[i]].countTransitions(memberlist.StateDead, names...))
		}
	})
}

// Nodes that share both label and key form a cluster and exchange messages, through all layers of
// the shell. A node that has the key but not the label cannot join.
func TestEncryptionWithLabelEndToEnd(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		key := bytes.Repeat([]byte{7}, 16)
		box := new(inboxDelegate)
		nodes := c.grow(3, func(cfg *memberlist.Config) {
			cfg.Label, cfg.SecretKey = "team", bytes.Clone(key)
			if cfg.Name == "n3" {
				cfg.Delegate = box
			}
		})
		require.NoError(t, nodes[0].SendBestEffort(statusNode(nodes[0], "n3"), []byte("packet")))
		require.NoError(t, nodes[0].SendReliable(statusNode(nodes[0], "n3"), []byte("stream")))
		synctest.Wait()
		require.ElementsMatch(t, []string{"packet", "stream"}, box.all())

		unlabeled := c.addNode("stranger", func(cfg *memberlist.Config) { cfg.SecretKey = bytes.Clone(key) })
		_, err := unlabeled.Join([]string{nodes[0].LocalNode().Address()})
		require.Error(t, err)
		require.Equal(t, 3, nodes[0].NumMembers())
	})
}

// An empty key causes a warning rather than an error, because an application can pass one on
// purpose.
func TestKeyringWarnsOfEmptyKeys(t *testing.T) {
	empty, err := memberlist.NewKeyring(nil, []byte(os.Getenv("MEMBERLIST_NO_SUCH_KEY")))
	require.NoError(t, err)
	none, err := memberlist.NewKeyring(nil, nil)
	require.NoError(t, err)
	path := filepath.Join(t.TempDir(), "keys")
	require.NoError(t, os.WriteFile(path, []byte(hex.EncodeToString(firstKey)), 0o600))
	fromFile, err := memberlist.KeyFile(path)
	require.NoError(t, err)
	copied := make([]byte, 32)
	copy(copied, os.Getenv("MEMBERLIST_NO_SUCH_KEY"))
	const emptyWarning, fileWarning = "The key is empty", "write all keys into the file"
	for _, test := range []struct {
		ring *memberlist.Keyring
		key  []byte
		want string
	}{
		{nil, nil, ""}, {none, nil, ""}, {nil, secondKey, ""}, {fromFile, nil, ""}, {fromFile, []byte{}, ""},
		{nil, []byte(""), emptyWarning}, {empty, nil, emptyWarning}, {none, []byte(""), emptyWarning},
		{fromFile, secondKey, fileWarning},
		{nil, copied, "ends with zeros"},
	} {
		lines := new(logBuffer)
		cfg := loopbackConfig("a")
		cfg.Keyring, cfg.SecretKey, cfg.LogOutput = test.ring, test.key, lines
		createNode(t, cfg)
		if warnings := lines.containing("[WARN]"); test.want == "" {
			require.Empty(t, warnings)
		} else {
			require.Len(t, warnings, 1)
			require.Contains(t, warnings[0], test.want)
		}
	}
}

// The base64 text of a 16-byte key has 24 characters, so it is a valid key itself.
func TestRotateKeyWarnsOfUndecodedKey(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		lines := new(logBuffer)
		m := c.addNode("a", func(cfg *memberlist.Config) { cfg.SecretKey, cfg.LogOutput = firstKey, lines })
		require.NoError(t, m.RotateKey(t.Context(), secondKey, time.Minute))
		require.Empty(t, lines.containing("[WARN]"))
		undecoded := []byte(base64.StdEncoding.EncodeToString(secondKey))
		require.NoError(t, m.RotateKey(t.Context(), undecoded, time.Minute))
		require.Len(t, lines.containing("[WARN]", memberlist.KeyFingerprint(undecoded), "the text of another key"), 1)
		require.Empty(t, lines.containing(string(undecoded)))
	})
}

// Encryption also works in a program that Go restricts to FIPS-approved cryptography. The test runs
// itself again in that mode.
func TestEncryptionInFIPS140OnlyMode(t *testing.T) {
	t.Parallel()
	if !strings.Contains(os.Getenv("GODEBUG"), "fips140=only") {
		program, err := os.Executable()
		require.NoError(t, err)
		cmd := exec.Command(program, "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), "GODEBUG=fips140=only")
		output, err := cmd.CombinedOutput()
		require.NoError(t, err, string(output))
		return
	}
	var nodes []*memberlist.Memberlist
	var err error
	for _, size := range []int{16, 32} { // both nodes have both keys
		cfg := loopbackConfig(fmt.Sprint("n", size))
		cfg.ProbeInterval, cfg.ProbeTimeout = 0, time.Minute // Ping waits that long
		cfg.Keyring, err = memberlist.NewKeyring([][]byte{bytes.Repeat([]byte("k"), 48-size)}, bytes.Repeat([]byte("k"), size))
		require.NoError(t, err)
		m, err := memberlist.Create(cfg)
		require.NoError(t, err)
		defer m.Shutdown()
		nodes = append(nodes, m)
	}
	_, err = nodes[0].Join([]string{nodes[1].LocalNode().Address()})
	require.NoError(t, err)
	for i, m := range nodes {
		to := nodes[1-i].LocalNode()
		_, err := m.Ping(to.Name, &net.UDPAddr{IP: to.Addr, Port: int(to.Port)})
		require.NoError(t, err)
	}
}
