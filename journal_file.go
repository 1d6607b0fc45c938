package memberlist

// This file implements the journal file, which lies next to the peers file and preserves the
// journal across a restart. Its format must stay compatible across versions.

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"strings"
	"sync"
	"time"
)

// journalWriteInterval is the minimum time between two writes of the journal file, before jitter.
// Leave and Shutdown write immediately.
const journalWriteInterval = 10 * time.Second

// journalFile saves the journal next to the peers file, so that a node that was killed still has a
// record of its last minutes when it restarts. It is not used unless Config.PeersFile is set. A
// disk that hangs does not block anything else.
type journalFile struct {
	nodeDeps
	engine *engine

	mu       sync.Mutex // held during a write, which can be slow
	writable bool       // load found a journal or no file; any other file is not overwritten
	numSaved int        // journal.numWrites at the last successful write
	savedAt  time.Time  // the time in the header of that write
}

func (f *journalFile) path() string { return f.config.PeersFile + ".journal" }

// run loads the file, then rewrites it whenever the journal has changed, until Shutdown.
func (f *journalFile) run() {
	if err := f.load(); err != nil { // logged without the lock, because the log output may block
		f.log.write(journalFileUnusable, f.path(), err)
	}
	f.dispatcher.waitUntilRunning() // until then, there is nothing to write
	for !f.lifecycle.isShutdown() {
		f.save()
		sleepContext(f.lifecycle.ctx, journalWriteInterval*3/4+randomDuration(f.random, journalWriteInterval/2))
	}
}

// load restores the entries that a previous process saved, and decides whether the file may be
// overwritten. If not, it returns the reason.
func (f *journalFile) load() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	file := readFile(f.path(), 2*maxJournalBytes, false)
	err := file.err
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	} else if err == nil && !looksLikeJournal(file.text) {
		err = errNotJournal
	}
	if err != nil {
		return err
	}
	f.writable = true
	saved, savedAt, ok := decodeJournal(file.text)
	if !ok { // the file is missing, or was truncated when the machine stopped
		return nil
	}
	age := clamp(time.Since(savedAt), 0, maxPeriod) // either process may have had a wrong clock
	f.engine.step(func(c *core, now instant) { c.restoreJournal(saved, now.add(-age)) })
	return nil
}

// save writes the journal if it has changed, or if the wall clock has been set, because the next
// process dates the entries by the time in the header. A failed write is harmless, and the next
// call retries it.
func (f *journalFile) save() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.writable {
		return
	}
	if wasClockSet(f.savedAt, time.Now()) {
		f.numSaved = 0
	}
	var snapshot journalSnapshot
	numRecorded := 0
	f.engine.read(func(q coreQueries, now instant) { snapshot, numRecorded = q.journalToSave(now, f.numSaved) })
	now := time.Now()
	if numRecorded != f.numSaved && replaceFile(f.path(), encodeJournal(snapshot, now)) == nil {
		f.numSaved = numRecorded
		f.savedAt = now
	}
}

// journalHeader begins the first line of a journal file. The line continues with the time of
// writing, in Unix milliseconds, and a checksum. The journal follows in its wire format (W97).
const journalHeader = "memberlist journal 1 "

var errNotJournal = errors.New("its content is not a journal in a format that this version reads")

// encodeJournal returns the content of a journal file written at the given time.
func encodeJournal(snapshot journalSnapshot, at time.Time) string {
	body := snapshot.appendTo(nil)
	return fmt.Sprintf("%s%d %08x\n%s", journalHeader, at.UnixMilli(), crc32.ChecksumIEEE(body), body)
}

// decodeJournal parses a journal file and returns the journal and the time it was written. It
// reports false if the file is damaged.
func decodeJournal(text string) (snapshot journalSnapshot, at time.Time, ok bool) {
	header, body, _ := strings.Cut(text, "\n")
	var unixMillis int64
	var sum uint32
	_, err := fmt.Sscanf(header, journalHeader+"%d %08x", &unixMillis, &sum)
	if err != nil || sum != crc32.ChecksumIEEE([]byte(body)) {
		return snapshot, at, false
	}
	snapshot, err = parseJournalSnapshot([]byte(body))
	return snapshot, time.UnixMilli(unixMillis), err == nil
}

// looksLikeJournal reports whether text is a journal or what a power loss has left of one: its
// beginning, possibly followed by zeros in place of the blocks that were not written.
func looksLikeJournal(text string) bool {
	text = strings.TrimRight(text, "\x00")
	return strings.HasPrefix(text, journalHeader) || strings.HasPrefix(journalHeader, text)
}
