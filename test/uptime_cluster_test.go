package test

// This file runs the residents of TestUptimeInVirtualTime day by day, and measures them.

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/lwwmap"
)

const (
	uptimeDay    = 24 * time.Hour
	numResidents = 3

	visitInterval      = 9 * time.Minute // gives about 160 visitors a day
	visitsPerIsolation = 50

	// permanentKey is written once. The maps must not take it for a deleted key when it has become
	// older than every tombstone.
	permanentKey = "permanent"

	// isolationKey is written by a resident whenever it is isolated.
	isolationKey = "isolation"

	// unwantedPrefix begins the names that rejectUnwanted rejects.
	unwantedPrefix = "unwanted-"
)

// uptimeSettings holds what the flags select.
type uptimeSettings struct {
	preset       func() *memberlist.Config
	loss         float64       // probability that a packet is lost
	tombstoneAge time.Duration // TombstoneAge of the maps; 0 selects the default
	seed         uint64
}

// uptimeSample is the state at the end of a day.
type uptimeSample struct {
	// These fields describe the whole process.
	heapBytes     int
	numGoroutines int

	// These fields are means over the residents and the day.
	packetsPerHour float64
	dialsPerHour   float64
	bytesPerSecond float64
	logBytes       int

	// These fields describe the first resident.
	numLost          int
	peersFileBytes   int
	journalFileBytes int
	mapStateBytes    int

	numDeletedKeys int           // keys that were deleted from the map on this day
	detectionTime  time.Duration // mean time from a crash until no resident lists the node
}

// uptimeCluster is the residents and their network. Unlike cluster, it does not keep anything for
// each node that it has started, so any growth of the heap is the library's.
type uptimeCluster struct {
	t         *testing.T
	settings  uptimeSettings
	network   *hostNetwork
	dir       string // holds the residents' peers files and journals
	residents []*uptimeNode
	secretKey []byte // the current key, which changes every day
	numDays   int
	numVisits int

	extraSeeds  atomic.Pointer[[]string]  // result of the residents' SeedSource
	lastLeaveAt atomic.Pointer[time.Time] // time of the latest NotifyLeave of any resident

	// These fields start from zero each day.
	log            byteCounter
	numDeletedKeys int
	detectionTimes []time.Duration
}

// uptimeNode is a resident or a visitor. Its application is a replica of an lwwmap.
type uptimeNode struct {
	*memberlist.Memberlist
	host        *hostTransport
	broadcaster memberlist.Broadcaster
	meta        metaDelegate
	replica     atomic.Pointer[lwwmap.Map[string]]
}

func (n *uptimeNode) data() *lwwmap.Map[string] { return n.replica.Load() }

func (n *uptimeNode) hasKey(key string) bool {
	_, found := n.data().Get(key)
	return found
}

// byteCounter is a Config.LogOutput that keeps only the size of the log.
type byteCounter struct{ numBytes atomic.Int64 }

func (c *byteCounter) Write(p []byte) (int, error) {
	c.numBytes.Add(int64(len(p)))
	return len(p), nil
}

// numberedSecretKey returns a different encryption key for each number.
func numberedSecretKey(number int) []byte {
	sum := sha256.Sum256(fmt.Append(nil, number))
	return sum[:]
}

// rejectUnwanted is the residents' AliveDelegate.
func rejectUnwanted(n *memberlist.Node) error {
	if strings.HasPrefix(n.Name, unwantedPrefix) {
		return errors.New(n.Name + " is not wanted")
	}
	return nil
}

// newUptimeCluster starts the residents, and waits until they have found each other.
func newUptimeCluster(t *testing.T, settings uptimeSettings) *uptimeCluster {
	t.Cleanup(func() { time.Sleep(time.Hour) }) // lets slow callbacks return before the bubble ends
	u := &uptimeCluster{
		t:         t,
		settings:  settings,
		network:   newHostNetwork(t, numHostSlots),
		dir:       t.TempDir(),
		secretKey: numberedSecretKey(0),
	}
	u.network.Seed(settings.seed)
	u.network.SetLoss(settings.loss)
	u.extraSeeds.Store(new([]string))

	// One watcher keeps up with the changes, one is slow, and one never continues.
	watcherDelays := [numResidents]time.Duration{0, time.Hour, 1000 * uptimeDay}
	for slot, delay := range watcherDelays {
		host := u.network.newHost(slot, refusesWhenGone)
		resident := u.startNode(fmt.Sprint("resident-", slot), host, u.configureResident)
		t.Cleanup(func() { _ = resident.Shutdown() })
		u.residents = append(u.residents, resident)
		watchUntilDone(t.Context(), resident.Memberlist, delay)
	}
	u.awaitMembers(numResidents)
	require.NoError(t, u.residents[0].data().Set(permanentKey, "never changed"))
	return u
}

// configureResident turns on the features that keep state about other nodes.
func (u *uptimeCluster) configureResident(cfg *memberlist.Config) {
	cfg.LogOutput = &u.log
	cfg.PeersFile = filepath.Join(u.dir, cfg.Name)
	cfg.Seeds = []string{hostAddr(0, refusesWhenGone).String()}
	cfg.SeedSource = func(context.Context) ([]string, error) { return *u.extraSeeds.Load(), nil }
	cfg.Alive = aliveFunc(rejectUnwanted)
	cfg.Ping = new(hookPingDelegate)
	cfg.Conflict = conflictFunc(func(_, _ *memberlist.Node) {})
	cfg.Events = eventFunc(func(event memberlist.NodeEventType, _ *memberlist.Node) {
		if event == memberlist.NodeLeave {
			now := time.Now()
			u.lastLeaveAt.Store(&now)
		}
	})
}

// watchUntilDone starts one watcher of views, and one of changes that takes delay for each change.
func watchUntilDone(ctx context.Context, m *memberlist.Memberlist, delay time.Duration) {
	go func() {
		for range m.Views(ctx, time.Second) {
		}
	}()
	go func() {
		for range m.Changes(ctx) {
			select {
			case <-time.After(delay):
			case <-ctx.Done():
			}
		}
	}()
}

// startNode creates a node, which the caller must shut down. It does not call createNode, whose
// cleanup function would keep every visitor in memory.
func (u *uptimeCluster) startNode(name string, host *hostTransport, options ...option) *uptimeNode {
	n := &uptimeNode{host: host}
	n.replica.Store(u.newMap(name, n))
	n.broadcaster.Meta = func() []byte { return n.meta.NodeMeta(0) }
	n.broadcaster.Receive = func(msg []byte) (string, bool) { return n.data().Receive(msg) }
	n.broadcaster.State = func() []byte { return n.data().State() }
	n.broadcaster.Merge = func(state []byte) { n.data().Merge(state) }
	n.broadcaster.Reconcile = func(msg []byte) ([]byte, bool, error) { return n.data().Reconcile(msg) }

	cfg := u.settings.preset()
	cfg.Name = name
	cfg.Transport = host
	cfg.Delegate = &n.broadcaster
	cfg.LogOutput = io.Discard
	cfg.Label = "uptime"
	cfg.SecretKey = u.secretKey
	for _, apply := range options {
		apply(cfg)
	}
	var err error
	n.Memberlist, err = memberlist.Create(cfg)
	require.NoError(u.t, err)
	return n
}

// newMap returns an empty replica for a node.
func (u *uptimeCluster) newMap(name string, n *uptimeNode) *lwwmap.Map[string] {
	return lwwmap.New(lwwmap.Options[string]{
		Node:         name,
		Spread:       n.broadcaster.Broadcast,
		TombstoneAge: u.settings.tombstoneAge,
		Logger:       slog.New(slog.DiscardHandler),
	})
}

// renewMaps replaces each resident's map with a copy. That frees the memory that the map has kept
// from its largest size, which would otherwise hide a leak of the node.
func (u *uptimeCluster) renewMaps() {
	for _, resident := range u.residents {
		replica := u.newMap(resident.LocalNode().Name, resident)
		replica.Merge(resident.data().State())
		resident.replica.Store(replica)
	}
}

// awaitMembers waits until each resident has n members.
func (u *uptimeCluster) awaitMembers(n int) {
	u.t.Helper()
	differs := func(resident *uptimeNode) bool { return resident.NumMembers() != n }
	what := fmt.Sprintf("the residents have %d members, at visit %d", n, u.numVisits)
	waitUntil(u.t, 10*time.Minute, what, func() bool { return !slices.ContainsFunc(u.residents, differs) })
}

// runQuietDay runs a day without visitors.
func (u *uptimeCluster) runQuietDay() uptimeSample {
	endAt := time.Now().Add(uptimeDay)
	u.rotateKey()
	u.extraSeeds.Store(new([]string))
	return u.finishDay(endAt)
}

// runChurnDay runs a day with visitors, which take the kinds of visit in turn.
func (u *uptimeCluster) runChurnDay() uptimeSample {
	endAt := time.Now().Add(uptimeDay)
	u.rotateKey()
	for i := 1; time.Until(endAt) > 2*visitInterval; i++ {
		nextAt := time.Now().Add(visitInterval)
		if i%visitsPerIsolation == 0 {
			u.runVisit((*uptimeVisit).crashDuringIsolation)
		} else {
			u.runVisit(visitKinds[u.numVisits%len(visitKinds)])
		}
		time.Sleep(time.Until(nextAt))
	}
	return u.finishDay(endAt)
}

// rotateKey switches all residents to a new encryption key.
func (u *uptimeCluster) rotateKey() {
	u.secretKey = numberedSecretKey(u.numDays + 1)
	var rotations sync.WaitGroup
	for _, resident := range u.residents {
		rotations.Go(func() {
			if err := resident.RotateKey(u.t.Context(), u.secretKey, time.Minute); err != nil {
				u.t.Errorf("key rotation failed: %v", err)
			}
		})
	}
	rotations.Wait()
}

// finishDay waits until endAt, checks that the residents still work, and logs and returns a sample.
func (u *uptimeCluster) finishDay(endAt time.Time) uptimeSample {
	time.Sleep(time.Until(endAt))
	u.awaitMembers(numResidents)
	for _, resident := range u.residents {
		require.Len(u.t, resident.KeyringStatus(), 1, "an old encryption key remains")
		require.True(u.t, resident.hasKey(permanentKey), "the map has lost its oldest key")
		require.Equal(u.t, u.residents[0].data().Len(), resident.data().Len(), "the maps differ")
		require.LessOrEqual(u.t, resident.data().Len(), 2, "a deleted key has come back")
		require.Contains(u.t, statusBody(u.t, resident.Memberlist, ""), resident.LocalNode().Name)
	}

	sample := u.takeSample()
	u.numDays++
	line := fmt.Sprintf("day %d, %d visits", u.numDays, u.numVisits)
	for _, metric := range uptimeMetrics {
		line += fmt.Sprintf(", %s %.1f", metric.name, metric.value(sample))
	}
	u.t.Log(line)
	return sample
}

// takeSample measures the cluster, and resets the counters of the day.
func (u *uptimeCluster) takeSample() uptimeSample {
	first := u.residents[0]
	peersFile := filepath.Join(u.dir, first.LocalNode().Name)
	s := uptimeSample{
		logBytes:         int(u.log.numBytes.Swap(0)) / numResidents,
		numLost:          len(first.Lost()),
		peersFileBytes:   u.fileSize(peersFile),
		journalFileBytes: u.fileSize(peersFile + ".journal"),
		mapStateBytes:    len(first.data().State()),
		numDeletedKeys:   u.numDeletedKeys,
		detectionTime:    u.takeDetectionTime(),
	}
	u.numDeletedKeys = 0
	for _, resident := range u.residents {
		host := resident.host
		s.packetsPerHour += float64(host.numPackets.Swap(0)) / numResidents / uptimeDay.Hours()
		s.dialsPerHour += float64(host.numDials.Swap(0)) / numResidents / uptimeDay.Hours()
		s.bytesPerSecond += float64(host.numBytes.Swap(0)) / numResidents / uptimeDay.Seconds()
	}
	s.heapBytes, s.numGoroutines = measureIdleProcess()
	return s
}

func (u *uptimeCluster) fileSize(path string) int {
	info, err := os.Stat(path)
	require.NoError(u.t, err)
	return int(info.Size())
}

// takeDetectionTime returns the mean detection time of the crashes since the previous call, or 0 if
// there was no crash.
func (u *uptimeCluster) takeDetectionTime() time.Duration {
	var mean time.Duration
	for _, took := range u.detectionTimes {
		mean += took / time.Duration(len(u.detectionTimes))
	}
	u.detectionTimes = nil
	return mean
}

// measureIdleProcess returns the lowest of a few readings in virtual time, which leaves out the
// streams that happen to be open.
func measureIdleProcess() (heapBytes, numGoroutines int) {
	heapBytes = math.MaxInt
	numGoroutines = math.MaxInt
	for range 4 {
		time.Sleep(17 * time.Second) // is not in step with any periodic task
		synctest.Wait()
		heapBytes = min(heapBytes, liveHeap())
		numGoroutines = min(numGoroutines, runtime.NumGoroutine())
	}
	return heapBytes, numGoroutines
}
