package memberlist

// This file tests how the keys of running nodes change, through RotateKey or a key file.

import (
	"context"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// Editing the key file is enough to rotate the keys of a running cluster. If the file is missing or
// invalid, the keys do not change and the problem is logged once.
func TestKeyFileChangesReachRunningNodes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "keys")
		pause := time.Duration(numRuns(15, 60)) * time.Second // the file is read once per second
		write := func(keys ...[]byte) {
			text := ""
			for _, key := range keys {
				text += hex.EncodeToString(key) + "\n"
			}
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
			time.Sleep(pause)
		}
		write(firstKey)
		logs := new(lockedBuffer)
		nodes := newTestCluster(t).grow(3, func(cfg *Config) {
			ring, err := KeyFile(path)
			require.NoError(t, err)
			cfg.Keyring, cfg.LogOutput = ring, logs
		})
		requireKeys := func(keys ...[]byte) {
			t.Helper()
			for _, m := range nodes {
				require.Equal(t, keys, m.config.Keyring.GetKeys())
			}
			require.True(t, allSeeAllAlive(nodes))
		}
		write(firstKey, secondKey)
		requireKeys(firstKey, secondKey)
		wantLine := fmt.Sprintf("[INFO] memberlist: Reloaded the key file %s: the keys are now [%s %s], and the first is the primary key\n",
			path, KeyFingerprint(firstKey), KeyFingerprint(secondKey))
		require.Equal(t, len(nodes), strings.Count(logs.String(), wantLine), logs.String())
		decrypted := nodes[0].KeyringStatus()[0].Packets
		write(secondKey, firstKey)
		requireKeys(secondKey, firstKey)
		require.GreaterOrEqual(t, nodes[0].KeyringStatus()[1].Packets, decrypted, "a retained key keeps its usage counts")

		synctest.Wait() // Windows cannot remove the file while a node is reading it
		require.NoError(t, os.Remove(path))
		time.Sleep(pause)
		requireKeys(secondKey, firstKey)
		require.Equal(t, len(nodes), strings.Count(logs.String(), "Failed to reload the key file"))
		require.NoError(t, os.WriteFile(path, []byte("nonsense"), 0o600))
		time.Sleep(pause)
		requireKeys(secondKey, firstKey)
		require.Equal(t, 2*len(nodes), strings.Count(logs.String(), "Failed to reload the key file"))
		write(secondKey)
		requireKeys(secondKey)
		write(secondKey, []byte(hex.EncodeToString(secondKey)))
		require.Equal(t, len(nodes), strings.Count(logs.String(), "is the text of another key"))
	})
}

// The repair of a key file is logged once, whether or not the keys have changed.
func TestKeyFileRepairIsLogged(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "keys")
		write := func(text string) {
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
			time.Sleep(10 * time.Second)
			synctest.Wait()
		}
		write(hex.EncodeToString(firstKey))
		ring, err := KeyFile(path)
		require.NoError(t, err)
		lines := new(logBuffer)
		newTestCluster(t).addNode("n1", func(cfg *Config) {
			cfg.Keyring = ring
			cfg.LogOutput = lines
		})
		repaired := "[INFO] memberlist: Key file is usable again path=" + path
		for i, key := range [][]byte{firstKey, secondKey} {
			write("nonsense")
			requireLen(t, lines.containing(repaired), i)
			write(hex.EncodeToString(key))
			requireLen(t, lines.containing(repaired), i+1)
		}
		write(hex.EncodeToString(firstKey))
		requireLen(t, lines.containing(repaired), 2)
	})
}

// RotateKey works with a Keyring that is backed by a file. Its result lasts until the keys in the
// file change; editing only a comment does not undo it.
func TestRotateKeyWithKeyFile(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "keys")
		write := func(text string) {
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
			time.Sleep(time.Minute)
		}
		write(hex.EncodeToString(firstKey))
		ring, err := KeyFile(path)
		require.NoError(t, err)
		m := newTestCluster(t).addNode("n1", func(cfg *Config) { cfg.Keyring = ring })
		require.NoError(t, m.RotateKey(t.Context(), secondKey, time.Minute))
		write(hex.EncodeToString(firstKey) + " # old")
		require.Equal(t, [][]byte{secondKey}, ring.GetKeys())
		write(hex.EncodeToString(secondKey) + "\n" + hex.EncodeToString(firstKey))
		require.Equal(t, [][]byte{secondKey, firstKey}, ring.GetKeys())

		ring.file.mu.Lock() // simulate a read from a hung disk
		defer ring.file.mu.Unlock()
		require.NoError(t, ring.UseKey(firstKey))
	})
}

// KeyringStatus shows which keys are still in use, so that a key can be rotated without an outage.
// After each step all nodes can still communicate, and the old key eventually falls out of use.
func TestKeyringStatusShowsKeyUsage(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		oldKey, newKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
		c := newTestCluster(t)
		nodes := c.grow(3, func(cfg *Config) { cfg.SecretKey = oldKey })
		each := func(step func(*Keyring) error) {
			for _, m := range nodes {
				require.NoError(t, step(m.config.Keyring))
				time.Sleep(time.Duration(numRuns(20, 60)) * time.Second)
			}
			require.True(t, allSeeAllAlive(nodes))
		}
		status := nodes[0].KeyringStatus()
		requireLen(t, status, 1)
		require.Equal(t, KeyFingerprint(oldKey), status[0].Fingerprint)
		require.True(t, status[0].Primary)
		require.NotZero(t, status[0].Packets)
		require.NotZero(t, status[0].Streams)

		each(func(k *Keyring) error { return k.AddKey(newKey) })
		status = nodes[0].KeyringStatus()
		require.Equal(t, KeyStatus{Fingerprint: KeyFingerprint(newKey)}, status[1])
		each(func(k *Keyring) error { return k.UseKey(newKey) })
		time.Sleep(5 * time.Minute)
		for _, m := range nodes {
			status = m.KeyringStatus()
			require.Equal(t, KeyFingerprint(newKey), status[0].Fingerprint)
			require.True(t, status[0].Primary)
			require.Less(t, time.Since(status[0].LastPacket), 10*time.Second)
			require.Less(t, time.Since(status[0].LastStream), 2*time.Minute)
			require.Equal(t, slices.MaxFunc([]time.Time{status[0].LastPacket, status[0].LastStream}, time.Time.Compare),
				status[0].LastUsed())
			require.GreaterOrEqual(t, time.Since(status[1].LastUsed()), 5*time.Minute)
			require.NotZero(t, status[1].LastPacket)
			require.NotZero(t, status[1].LastStream)
		}
		each(func(k *Keyring) error { return k.UseKey(oldKey) }) // the switch is reversible
		each(func(k *Keyring) error { return k.UseKey(newKey) })
		each(func(k *Keyring) error { return k.RemoveKey(oldKey) })
		requireLen(t, nodes[0].KeyringStatus(), 1)

		late := c.addNode("late", func(cfg *Config) { cfg.SecretKey = oldKey })
		_, err := late.Join([]string{nodes[0].LocalNode().Address()})
		require.ErrorIs(t, err, ErrDecrypt)
		require.NoError(t, late.config.Keyring.AddKey(newKey))
		require.NoError(t, late.config.Keyring.UseKey(newKey))
		joinNode(t, late, nodes[0])
	})
}

// RotateKey replaces the key of a cluster whose nodes start the rotation at different times, and no
// member is ever suspected.
func TestRotateKeyKeepsClusterConnected(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		within := time.Duration(numRuns(2, 10)) * time.Minute
		oldKey, newKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
		c := newTestCluster(t)
		nodes := c.grow(4, func(cfg *Config) { cfg.SecretKey = oldKey })
		done := make(chan error, len(nodes))
		for i, m := range nodes {
			go func() {
				time.Sleep(within * time.Duration(i) / time.Duration(len(nodes)-1))
				done <- m.RotateKey(t.Context(), newKey, within)
			}()
		}
		startedAt := time.Now()
		for range 40 {
			time.Sleep(within / 10)
			if time.Since(startedAt) < within {
				require.Equal(t, oldKey, nodes[0].config.Keyring.GetPrimaryKey(), "the last node lacks the new key")
			}
			require.True(t, allSeeAllAlive(nodes))
			require.Zero(t, nodes[0].GetHealthScore())
		}
		for _, m := range nodes {
			require.NoError(t, <-done)
			require.Equal(t, [][]byte{newKey}, m.config.Keyring.GetKeys())
			require.Zero(t, m.meter.counts[suspectMessages].Load())
		}
	})
}

// An old key is kept while it is still in use, and an interrupted rotation can be resumed.
func TestRotateKeyWaitsForLastNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		oldKey, newKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
		c := newTestCluster(t)
		nodes := c.grow(2, func(cfg *Config) { cfg.SecretKey = oldKey })
		late := nodes[1].config.Keyring
		require.NoError(t, late.AddKey(newKey))
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(numRuns(10, 60))*time.Minute)
		defer cancel()
		require.ErrorIs(t, nodes[0].RotateKey(ctx, newKey, time.Minute), ErrTimeout)
		require.Equal(t, [][]byte{newKey, oldKey}, nodes[0].config.Keyring.GetKeys())
		require.True(t, allSeeAllAlive(nodes))

		require.NoError(t, late.UseKey(newKey))
		start := time.Now()
		require.NoError(t, nodes[0].RotateKey(t.Context(), newKey, 2*time.Minute))
		require.Equal(t, 2*time.Minute, time.Since(start))
		require.Equal(t, [][]byte{newKey}, nodes[0].config.Keyring.GetKeys())

		require.ErrorIs(t, nodes[0].RotateKey(t.Context(), []byte("short"), 0), errKeySize)
		require.ErrorIs(t, c.addNode("plain").RotateKey(t.Context(), newKey, 0), errNothingToRotate)
		require.NoError(t, nodes[0].Shutdown())
		require.ErrorIs(t, nodes[0].RotateKey(t.Context(), newKey, 0), ErrShutdown)
	})
}

// An old key that is in use is kept even if its usage timestamps look old, as they do after the
// clock jumps forward.
func TestRotateKeyToleratesClockJump(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		oldKey, newKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
		m := newTestCluster(t).addNode("n1", func(cfg *Config) { cfg.SecretKey = oldKey })
		old := m.config.Keyring.load()[0].usage
		const inUse = 10 * time.Minute
		go func() {
			for start := time.Now(); time.Since(start) < inUse; time.Sleep(10 * time.Second) {
				old.packets.record(time.Now().Add(-time.Hour))
			}
		}()
		took := measureDuration(func() { require.NoError(t, m.RotateKey(t.Context(), newKey, time.Minute)) })
		require.InDelta(t, inUse+time.Minute, took, float64(15*time.Second))
		require.ErrorContains(t, m.RotateKey(t.Context(), oldKey, 30), "within is 30ns: write 30 * time.Second for seconds")
		require.Equal(t, [][]byte{newKey}, m.config.Keyring.GetKeys())
	})
}

// A rotation to another key, or back to the old key, supersedes the rotation in progress. Every
// node ends up with the key that was requested last.
func TestRotateKeySupersedesEarlierRotation(t *testing.T) {
	const within = 30 * time.Second
	first, second, third := []byte("0123456789abcdef"), []byte("fedcba9876543210"), []byte("another key 1234")
	for name, test := range map[string]struct {
		after time.Duration // time since the start of the earlier rotation
		key   []byte
	}{
		"to another key before the new one is used": {within / 2, third},
		"to another key while the old one retires":  {3 * within / 2, third},
		"back before the new one is used":           {within / 2, first},
		"back while the old one retires":            {3 * within / 2, first},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				nodes := newTestCluster(t).grow(3, rareProbes, func(cfg *Config) { cfg.SecretKey = first })
				earlier, later := make(chan error, len(nodes)), make(chan error, len(nodes))
				for _, m := range nodes {
					go func() { earlier <- m.RotateKey(t.Context(), second, within) }()
				}
				time.Sleep(test.after)
				for _, m := range nodes {
					go func() { later <- m.RotateKey(t.Context(), test.key, 5*within) }()
				}
				for range nodes {
					require.ErrorIs(t, <-earlier, errRotationSuperseded)
				}
				for range nodes {
					require.NoError(t, <-later)
				}
				for _, m := range nodes {
					require.Equal(t, [][]byte{test.key}, m.config.Keyring.GetKeys())
				}
				time.Sleep(time.Minute)
				require.True(t, allSeeAllAlive(nodes))
			})
		})
	}
}

// If two pools share a Keyring, RotateKey in one pool does not remove a key that the other pool
// still needs.
func TestRotateKeyKeepsKeyUsedByOtherPool(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		oldKey, newKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
		shared, err := NewKeyring(nil, oldKey)
		require.NoError(t, err)
		sharedRing := func(cfg *Config) { cfg.Keyring = shared }
		ownRing := func(cfg *Config) { cfg.SecretKey = oldKey }
		lan, wan := newTestCluster(t), newTestCluster(t)
		lanNodes := []*Memberlist{lan.addNode("a", sharedRing), lan.addNode("b", ownRing)}
		wanNodes := []*Memberlist{wan.addNode("a.wan", sharedRing), wan.addNode("c.wan", ownRing)}
		joinNode(t, lanNodes[1], lanNodes[0])
		joinNode(t, wanNodes[1], wanNodes[0])
		require.NoError(t, wanNodes[1].config.Keyring.AddKey(newKey))

		done := make(chan error, len(lanNodes))
		for _, m := range lanNodes {
			go func() { done <- m.RotateKey(t.Context(), newKey, time.Minute) }()
		}
		for range numRuns(5, 20) {
			time.Sleep(time.Minute)
			require.True(t, allSeeAllAlive(lanNodes))
			require.True(t, allSeeAllAlive(wanNodes))
		}
		require.Equal(t, [][]byte{newKey, oldKey}, shared.GetKeys(), "c.wan still encrypts with the old key")
		require.NoError(t, wanNodes[1].config.Keyring.UseKey(newKey))
		for range lanNodes {
			require.NoError(t, <-done)
		}
		require.Equal(t, [][]byte{newKey}, shared.GetKeys())
		require.True(t, allSeeAllAlive(wanNodes))
	})
}

// RotateKey does not remove any key if the application has meanwhile made the old key primary
// again.
func TestRotateKeyRemovesNothingIfReverted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		oldKey, newKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
		m := newTestCluster(t).addNode("n1", func(cfg *Config) { cfg.SecretKey = oldKey })
		done := make(chan error, 1)
		go func() { done <- m.RotateKey(t.Context(), newKey, time.Minute) }()
		time.Sleep(90 * time.Second)
		require.NoError(t, m.config.Keyring.UseKey(oldKey))
		require.ErrorIs(t, <-done, errNoLongerPrimary)
		require.Equal(t, [][]byte{oldKey, newKey}, m.config.Keyring.GetKeys())
	})
}
