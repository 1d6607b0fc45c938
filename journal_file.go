package memberlist

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"math/rand/v2"
	"strings"
	"sync"
	"time"
)

// journalFile keeps the journal in a file beside that of the peers, so that a node which was killed knows its last minutes
// when it is back. Without Config.PeersFile there is none. The disk may hang, which holds up nothing else.
type journalFile struct {
	services
	engine *engine

	mu      sync.Mutex // held while the file is written, which can take long
	ours    bool       // it was read, and has nothing else than a journal; otherwise it is left alone
	written int        // journal.noted of its content
}

// journalPause is the least time between two writes, jittered; Leave and Shutdown do not wait.
const journalPause = 10 * time.Second

func (f *journalFile) path() string { return f.config.PeersFile + ".journal" }

// run reads the file, and writes it when something has happened, until Shutdown.
func (f *journalFile) run() {
	f.load()
	f.program.opens() // or the first write would come before there is anything to write
	for !f.life.isDown() {
		f.save()
		pause(f.life.ctx, journalPause*3/4+rand.N(journalPause/2))
	}
}

func (f *journalFile) load() {
	f.mu.Lock()
	defer f.mu.Unlock()
	file := readFile(f.path(), 2*maxJournal, false)
	err := file.err
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	} else if err == nil && !looksLikeJournal(file.text) {
		err = errNotJournal
	}
	if f.ours = err == nil; !f.ours {
		f.log.write(journalFileForeign, f.path(), err)
		return
	}
	past, then, ok := decodeJournal(file.text)
	if !ok { // it is missing, or was cut off when the machine stopped
		return
	}
	f.engine.read(func(c *core, now instant) { c.journal.recall(past, now.add(-max(time.Since(then), 0))) })
}

var errNotJournal = errors.New("its content is not a journal in a format that this version reads")

// looksLikeJournal reports whether text is a journal or what a power loss has left of one: its
// beginning, possibly followed by zeros in place of the blocks that were not written.
func looksLikeJournal(text string) bool {
	text = strings.TrimRight(text, "\x00")
	return strings.HasPrefix(text, journalHeader) || strings.HasPrefix(journalHeader, text)
}

// save writes the journal if it has changed. A file that cannot be written is no harm, and is tried again.
func (f *journalFile) save() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.ours {
		return
	}
	var past sentJournal
	noted := 0
	f.engine.read(func(c *core, now instant) {
		if noted = c.journal.noted; noted != f.written {
			past.Now, past.Notes = millis(now), c.journal.all()
		}
	})
	if noted != f.written && replaceFile(f.path(), encodeJournal(past, time.Now())) == nil {
		f.written = noted
	}
}

// The file has a line of text with the time at which it was written, in ms since 1970, and a checksum. The journal as it
// is sent (W97) follows.
const journalHeader = "memberlist journal 1 "

func encodeJournal(past sentJournal, at time.Time) string {
	notes := past.appendTo(nil)
	return fmt.Sprintf("%s%d %08x\n%s", journalHeader, at.UnixMilli(), crc32.ChecksumIEEE(notes), notes)
}

// decodeJournal returns the journal in a file, and when it was written, unless the file is damaged.
func decodeJournal(text string) (past sentJournal, at time.Time, ok bool) {
	head, notes, _ := strings.Cut(text, "\n")
	var written int64
	var sum uint32
	if _, err := fmt.Sscanf(head, journalHeader+"%d %08x", &written, &sum); err != nil || sum != crc32.ChecksumIEEE([]byte(notes)) {
		return past, at, false
	}
	past, err := readJournal([]byte(notes))
	return past, time.UnixMilli(written), err == nil
}
