package memberlist

// This file tests what happens when the wall clock is set while a node runs. The tests run in real
// time, because times in a synctest bubble do not have a monotonic reading, but they do not wait.

import (
	"os"
	"path/filepath"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"
)

// clockErrors holds errors of the wall clock, which a step then corrects.
var clockErrors = []time.Duration{-50 * 365 * 24 * time.Hour, -48 * time.Hour, time.Hour, 365 * 24 * time.Hour}

// withClockError returns at as time.Now would have returned it while the wall clock was ahead by
// offset. Package time cannot shift only one of the two readings, so this function depends on the
// layout of time.Time, and checks its result.
func withClockError(t *testing.T, at time.Time, offset time.Duration) time.Time {
	t.Helper()
	shifted := at.Add(offset)
	(*struct{ wall, monotonic int64 })(unsafe.Pointer(&shifted)).monotonic -= int64(offset)
	require.Zero(t, shifted.Sub(at))
	require.Equal(t, offset, shifted.Round(0).Sub(at.Round(0)))
	return shifted
}

// requireSameTime fails the test unless got agrees with want on both clocks. The tolerance covers a
// preemption between the two readings of time.Now.
func requireSameTime(t *testing.T, want, got time.Time, what string) {
	t.Helper()
	require.WithinDuration(t, want, got, time.Minute, what)
	require.WithinDuration(t, want.Round(0), got.Round(0), time.Minute, what+", on the wall clock")
}

func TestClockStepDoesNotAffectTimesWithoutMonotonicReading(t *testing.T) {
	for _, at := range []time.Time{{}, peersEpoch, time.Date(9999, 12, 31, 0, 0, 0, 0, time.UTC)} {
		require.Equal(t, at, correctedTime(at, time.Now()))
	}
}

func TestClockStepKeepsReportedTimesCorrect(t *testing.T) {
	t.Parallel()
	for _, offset := range clockErrors {
		m := startNode(t, new(MockNetwork), "a")
		startedAt := m.engine.epoch
		misdated := withClockError(t, startedAt, offset)
		m.engine.read(func(coreQueries, instant) { m.engine.locked.wallEpoch = misdated })
		m.streams.lastExchange.Store(&lastExchange{misdated, "b"})

		since := m.Snapshot()[0].Since
		requireSameTime(t, startedAt, since, "Since")
		require.Equal(t, since, m.Snapshot()[0].Since, "repeated calls should return the same time")
		report := statusJSON(t, m.StatusHandler(StatusOptions{}), "")
		requireSameTime(t, startedAt, report.Started, "started")
		requireSameTime(t, startedAt, report.LastSync.Time, "last_sync")
		require.InDelta(t, unixSeconds(startedAt), unixSeconds(misdated), 60, "a metric")

		var stats decryptStats
		stats.record(misdated)
		_, lastUsedAt := stats.load()
		requireSameTime(t, startedAt, lastUsedAt, "the last use of a key")
	}
}

// A lost peer expires by the time that has really passed, whether it was lost by this process or
// loaded from the file, and the file dates it by the current clock.
func TestClockStepDoesNotExpireLostPeers(t *testing.T) {
	t.Parallel()
	m := loopbackNode(t, "a")
	members := []savedPeer{testPeer("member", 1, time.Time{})}
	isDead := func(string) NodeStateType { return StateDead }
	for _, offset := range clockErrors {
		now := time.Now()
		misdated := withClockError(t, now, offset)
		config := &Config{PeersFile: filepath.Join(t.TempDir(), "peers")}
		text := encodePeers([]savedPeer{testPeer("loaded", 2, misdated.Round(0))}, "")
		require.NoError(t, os.WriteFile(config.PeersFile, []byte(text), 0o600))
		file := &peersFile{nodeDeps: m.peers.nodeDeps}
		file.config = config
		known := append(file.load(misdated), testPeer("died", 3, time.Time{}))
		known = mergePeers(known, members, isDead, misdated, time.Hour)

		kept := mergePeers(known, members, isDead, now.Add(59*time.Minute), time.Hour)
		require.Len(t, kept, 3, offset)
		require.Equal(t, members, mergePeers(known, members, isDead, now.Add(61*time.Minute), time.Hour), offset)
		saved, _, _, _ := decodePeers(encodePeers(kept, ""), 1)
		for _, peer := range saved[1:] {
			requireSameTime(t, now, peer.lostAt, peer.name)
		}
	}
}

func TestClockStepRewritesJournalFile(t *testing.T) {
	t.Parallel()
	m := loopbackNode(t, "a")
	file := &journalFile{nodeDeps: m.peers.nodeDeps, engine: m.engine, writable: true}
	file.config = &Config{PeersFile: filepath.Join(t.TempDir(), "peers")}
	file.save()
	require.NoError(t, os.Remove(file.path()))
	file.save()
	require.NoFileExists(t, file.path(), "nothing has changed")

	file.savedAt = withClockError(t, file.savedAt, -48*time.Hour)
	file.save()
	require.FileExists(t, file.path())
}

// To this node, an expired certificate looks the same as a clock that is ahead.
func TestClockStepIsNamedAsCauseOfExpiredCertificate(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		expiresAt := time.Now().AddDate(-1, 0, 0)
		m := newTestCluster(t).addNode("a", func(cfg *Config) {
			cfg.Transport = certValidityTransport{MockTransport: cfg.Transport.(*MockTransport), end: expiresAt}
		})
		verdict := verdictOf(t, m.StatusHandler(StatusOptions{}))
		require.Equal(t, "Certificate has expired", verdict.Text)
		require.Regexp(t, "clock shows 2000-01-01 .* correct the clock", verdict.Reasons[0])
	})
}
