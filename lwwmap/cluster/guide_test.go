package cluster_test

// This file tests the functions that docs/data.md offers for copying.

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/lwwmap"
	"github.com/stretchr/testify/require"
)

func save(m *lwwmap.Map[string], path string) error {
	file, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".*")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	compressed := gzip.NewWriter(file)
	_, err = compressed.Write(m.State())
	err = errors.Join(err, compressed.Close(), file.Sync(), file.Close())
	if err != nil {
		return err
	}
	return os.Rename(file.Name(), path)
}

func load(m *lwwmap.Map[string], path string) error {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the first start
	}
	if err != nil {
		return err
	}
	defer file.Close()
	compressed, err := gzip.NewReader(file)
	if err != nil {
		return fmt.Errorf("cannot load %s: %w", path, err)
	}
	state, err := io.ReadAll(compressed)
	if err != nil {
		return fmt.Errorf("cannot load %s: %w", path, err)
	}
	m.Merge(state)
	return nil
}

func sweep(list *memberlist.Memberlist, m *lwwmap.Map[string], own map[string]string, quorum int) (err error) {
	members := make(map[string]bool)
	for _, n := range list.Members() {
		members[n.Name] = true
	}
	for key := range m.All() {
		owner, _, _ := strings.Cut(key, "/")
		if !members[owner] && len(members) >= quorum {
			err = errors.Join(err, m.Delete(key))
		}
	}
	for key, value := range own {
		if current, found := m.Get(key); !found || current != value {
			err = errors.Join(err, m.Set(key, value))
		}
	}
	return err
}

func withDirectMessages(b *memberlist.Broadcaster, node string, handle func(msg []byte)) *lwwmap.Map[string] {
	m := lwwmap.New(lwwmap.Options[string]{
		Node:   node,
		Spread: func(key string, msg []byte) error { return b.Broadcast(key, append([]byte{'m'}, msg...)) },
	})
	b.Receive = func(msg []byte) (key string, isNew bool) {
		if change, ok := bytes.CutPrefix(msg, []byte{'m'}); ok {
			return m.Receive(change)
		}
		if direct, ok := bytes.CutPrefix(msg, []byte{'d'}); ok {
			handle(direct)
		}
		return "", false // a direct message is not rebroadcast
	}
	b.State, b.Merge, b.Reconcile = m.State, m.Merge, m.Reconcile
	return m
}

func sendDirect(list *memberlist.Memberlist, to *memberlist.Node, msg []byte) error {
	return list.SendReliable(to, append([]byte{'d'}, msg...))
}

func TestGuideShowsTheTestedFunctions(t *testing.T) {
	source, err := os.ReadFile("guide_test.go")
	require.NoError(t, err)
	guide, err := os.ReadFile("../../docs/data.md")
	require.NoError(t, err)
	functions := regexp.MustCompile(`(?ms)^func (save|load|sweep|withDirectMessages|sendDirect)\(.*?^}`)
	require.Equal(t, functions.FindAllString(string(source), -1), functions.FindAllString(string(guide), -1))
}

func TestGuideLoadsOnlyIntactFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "colors")
	saved := lwwmap.New(lwwmap.Options[string]{})
	loaded := lwwmap.New(lwwmap.Options[string]{})
	require.NoError(t, load(loaded, path))
	require.NoError(t, saved.Set("sky", "blue"))
	require.NoError(t, save(saved, path))
	intact, err := os.ReadFile(path)
	require.NoError(t, err)
	for length := range intact {
		require.NoError(t, os.WriteFile(path, intact[:length], 0o600))
		require.Error(t, load(loaded, path))
		require.Zero(t, loaded.Len())
	}
	require.NoError(t, saved.Delete("sea"))
	require.NoError(t, save(saved, path))
	require.NoError(t, load(loaded, path))
	require.Equal(t, saved.State(), loaded.State())
}

func TestGuideLoadsFileOfReleasedVersion(t *testing.T) {
	m := lwwmap.New(lwwmap.Options[string]{})
	require.NoError(t, load(m, "../testdata/released/00e29814/saved.gz"))
	require.Equal(t, 521, m.Len())
	value, _ := m.Get("during-stop")
	require.Equal(t, "v", value)
}

func TestGuideSweepRemovesEntriesUntilOwnerReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startReconciling(t, 3, nil)
		sweepAll := func() {
			time.Sleep(time.Minute)
			for _, n := range c.nodes {
				require.NoError(t, sweep(n.list, n.Map, map[string]string{n.list.LocalNode().Name + "/web": "up"}, 2))
			}
		}
		all := map[string]string{"n1/web": "up", "n2/web": "up", "n3/web": "up"}
		sweepAll()
		c.await(5*time.Second, all)
		c.network.Partition([]string{"n3"})
		sweepAll()
		require.Equal(t, 2, c.nodes[0].Len())
		require.Equal(t, 3, c.nodes[2].Len(), "the minority does not delete anything")
		c.network.Heal()
		sweepAll()
		c.await(5*time.Second, all)
	})
}

func TestGuideSeparatesMapFromDirectMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		maps := make(map[string]*lwwmap.Map[string])
		handled := make(chan string, 10)
		c := startReconciling(t, 3, func(config *memberlist.Config) {
			b := new(memberlist.Broadcaster)
			name := config.Name
			maps[name] = withDirectMessages(b, name, func(msg []byte) { handled <- name + " got " + string(msg) })
			b.Reconcile = nil // the change must arrive as a broadcast
			config.Delegate = b
			config.PushPullInterval = 0
		})
		sender := c.nodes[0].list
		require.NoError(t, maps["n1"].Set("sky", "blue"))
		require.NoError(t, sendDirect(sender, sender.Member("n2"), []byte("message")))
		time.Sleep(5 * time.Second)

		for name, m := range maps {
			color, _ := m.Get("sky")
			require.Equal(t, "blue", color, name)
		}
		require.Len(t, handled, 1)
		require.Equal(t, "n2 got message", <-handled)
	})
}
