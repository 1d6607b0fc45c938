package memberlist

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The status tells which keys are still in use, so that a key can be rotated without an outage:
// after each step everybody understands everybody, and the old key comes to rest.
func TestKeyringStatusShowsWhenAnOldKeyCanGo(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		oldKey, newKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
		c := newMesh(t)
		nodes := c.grow(3, func(cfg *Config) { cfg.SecretKey = oldKey })
		each := func(step func(*Keyring) error) {
			for _, m := range nodes {
				require.NoError(t, step(m.config.Keyring))
				time.Sleep(time.Minute)
			}
			require.True(t, whole(nodes))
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
			require.Equal(t, slices.MaxFunc([]time.Time{status[0].LastPacket, status[0].LastStream}, time.Time.Compare), status[0].LastUsed())
			require.GreaterOrEqual(t, time.Since(status[1].LastUsed()), 5*time.Minute)
			require.NotZero(t, status[1].LastPacket)
			require.NotZero(t, status[1].LastStream)
		}
		each(func(k *Keyring) error { return k.UseKey(oldKey) }) // it can be undone
		each(func(k *Keyring) error { return k.UseKey(newKey) })
		each(func(k *Keyring) error { return k.RemoveKey(oldKey) })
		requireLen(t, nodes[0].KeyringStatus(), 1)

		late := c.node("late", func(cfg *Config) { cfg.SecretKey = oldKey })
		_, err := late.Join([]string{nodes[0].LocalNode().Address()})
		require.ErrorIs(t, err, ErrDecrypt)
		require.NoError(t, late.config.Keyring.AddKey(newKey))
		require.NoError(t, late.config.Keyring.UseKey(newKey))
		joinNode(t, late, nodes[0])
	})
}

// RotateKey exchanges the key of a cluster in which the nodes begin at different times, and
// nobody loses sight of anybody.
func TestRotateKeyKeepsTheClusterTogether(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const within = 10 * time.Minute
		oldKey, newKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
		c := newMesh(t)
		nodes := c.grow(4, func(cfg *Config) { cfg.SecretKey = oldKey })
		done := make(chan error, len(nodes))
		for i, m := range nodes {
			go func() {
				time.Sleep(within * time.Duration(i) / time.Duration(len(nodes)-1))
				done <- m.RotateKey(t.Context(), newKey, within)
			}()
		}
		for range 40 {
			time.Sleep(time.Minute)
			require.True(t, whole(nodes))
			require.Zero(t, nodes[0].GetHealthScore())
		}
		for _, m := range nodes {
			require.NoError(t, <-done)
			require.Equal(t, [][]byte{newKey}, m.config.Keyring.GetKeys())
			require.Zero(t, m.meter.counts[newsSuspect].Load())
		}
	})
}

// An old key that is still used stays, and a rotation that was cut off can go on.
func TestRotateKeyWaitsForTheLastNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		oldKey, newKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
		c := newMesh(t)
		nodes := c.grow(2, func(cfg *Config) { cfg.SecretKey = oldKey })
		late := nodes[1].config.Keyring
		require.NoError(t, late.AddKey(newKey))
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		require.ErrorIs(t, nodes[0].RotateKey(ctx, newKey, time.Minute), ErrTimeout)
		require.Equal(t, [][]byte{newKey, oldKey}, nodes[0].config.Keyring.GetKeys())
		require.True(t, whole(nodes))

		require.NoError(t, late.UseKey(newKey))
		start := time.Now()
		require.NoError(t, nodes[0].RotateKey(t.Context(), newKey, 2*time.Minute))
		require.Equal(t, 2*time.Minute, time.Since(start))
		require.Equal(t, [][]byte{newKey}, nodes[0].config.Keyring.GetKeys())

		require.ErrorIs(t, nodes[0].RotateKey(t.Context(), []byte("short"), 0), errKeySize)
		require.ErrorIs(t, c.node("plain").RotateKey(t.Context(), newKey, 0), errNothingToRotate)
		require.NoError(t, nodes[0].Shutdown())
		require.ErrorIs(t, nodes[0].RotateKey(t.Context(), newKey, 0), ErrShutdown)
	})
}

// An old key that is in use stays although the times of its use look old, as after the clock was put
// forward.
func TestRotateKeyDoesNotDependOnTheClock(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		oldKey, newKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
		m := newMesh(t).node("n1", func(cfg *Config) { cfg.SecretKey = oldKey })
		old := m.config.Keyring.load()[0].use
		const inUse = 10 * time.Minute
		go func() {
			for start := time.Now(); time.Since(start) < inUse; time.Sleep(10 * time.Second) {
				old.packets.add(time.Now().Add(-time.Hour))
			}
		}()
		took := duration(func() { require.NoError(t, m.RotateKey(t.Context(), newKey, time.Minute)) })
		require.InDelta(t, inUse+time.Minute, took, float64(15*time.Second))
		require.EqualError(t, m.RotateKey(t.Context(), oldKey, 30), "within is 30ns: write 30 * time.Second for seconds")
		require.Equal(t, [][]byte{newKey}, m.config.Keyring.GetKeys())
	})
}

// A rotation to another key, or back, takes over from the one that goes on: the last key that was
// asked for is the one that remains, on all nodes.
func TestLaterRotationTakesOver(t *testing.T) {
	const within = 2 * time.Minute
	first, second, third := []byte("0123456789abcdef"), []byte("fedcba9876543210"), []byte("another key 1234")
	for name, test := range map[string]struct {
		after time.Duration // since the earlier rotation began
		key   []byte
	}{
		"to another key before the new one is used": {within / 2, third},
		"to another key while the old one retires":  {3 * within / 2, third},
		"back before the new one is used":           {within / 2, first},
		"back while the old one retires":            {3 * within / 2, first},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				nodes := newMesh(t).grow(3, func(cfg *Config) { cfg.SecretKey = first })
				earlier, later := make(chan error, len(nodes)), make(chan error, len(nodes))
				for _, m := range nodes {
					go func() { earlier <- m.RotateKey(t.Context(), second, within) }()
				}
				time.Sleep(test.after)
				for _, m := range nodes {
					go func() { later <- m.RotateKey(t.Context(), test.key, 5*within) }()
				}
				for range nodes {
					require.ErrorIs(t, <-earlier, errOtherRotation)
				}
				for range nodes {
					require.NoError(t, <-later)
				}
				for _, m := range nodes {
					require.Equal(t, [][]byte{test.key}, m.config.Keyring.GetKeys())
				}
				time.Sleep(time.Minute)
				require.True(t, whole(nodes))
			})
		})
	}
}

// Two pools share a Keyring. RotateKey in one of them removes no key that the other one still
// needs.
func TestRotateKeySparesAnotherPoolWithTheSameKeyring(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		oldKey, newKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
		shared, err := NewKeyring(nil, oldKey)
		require.NoError(t, err)
		both := func(cfg *Config) { cfg.Keyring = shared }
		alone := func(cfg *Config) { cfg.SecretKey = oldKey }
		lan, wan := newMesh(t), newMesh(t)
		near := []*Memberlist{lan.node("a", both), lan.node("b", alone)}
		far := []*Memberlist{wan.node("a.wan", both), wan.node("c.wan", alone)}
		joinNode(t, near[1], near[0])
		joinNode(t, far[1], far[0])
		require.NoError(t, far[1].config.Keyring.AddKey(newKey))

		done := make(chan error, len(near))
		for _, m := range near {
			go func() { done <- m.RotateKey(t.Context(), newKey, time.Minute) }()
		}
		for range 20 {
			time.Sleep(time.Minute)
			require.True(t, whole(near))
			require.True(t, whole(far))
		}
		require.Equal(t, [][]byte{newKey, oldKey}, shared.GetKeys(), "c.wan still encrypts with the old key")
		require.NoError(t, far[1].config.Keyring.UseKey(newKey))
		for range near {
			require.NoError(t, <-done)
		}
		require.Equal(t, [][]byte{newKey}, shared.GetKeys())
		require.True(t, whole(far))
	})
}

// RotateKey removes no key if the program has taken back the new one by itself.
func TestRotationThatWasTakenBackRemovesNothing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		oldKey, newKey := []byte("0123456789abcdef"), []byte("fedcba9876543210")
		m := newMesh(t).node("n1", func(cfg *Config) { cfg.SecretKey = oldKey })
		done := make(chan error, 1)
		go func() { done <- m.RotateKey(t.Context(), newKey, time.Minute) }()
		time.Sleep(90 * time.Second)
		require.NoError(t, m.config.Keyring.UseKey(oldKey))
		require.ErrorIs(t, <-done, errNoLongerPrimary)
		require.Equal(t, [][]byte{oldKey, newKey}, m.config.Keyring.GetKeys())
	})
}

// A fingerprint tells keys apart and is not the key.
func TestKeyFingerprint(t *testing.T) {
	requireLen(t, KeyFingerprint([]byte("0123456789abcdef")), 8)
	require.NotEqual(t, KeyFingerprint([]byte("0123456789abcdef")), KeyFingerprint([]byte("0123456789abcdee")))
}
