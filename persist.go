package memberlist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"
)

const (
	peersWriteInterval = time.Minute     // least time between two writes, jittered; Leave and Shutdown do not wait
	minPeerRetention   = 24 * time.Hour  // least time for which a lost peer is remembered
	maxPeersPerRound   = 16              // most peers that are contacted in a round, unless this node is alone
	finalSaveTimeout   = 5 * time.Second // how long Leave and Shutdown wait for the disk
	maxPeers           = 1024
	maxPeersFileSize   = 1 << 20 // bytes

	peersCheckInterval = 100 * time.Millisecond // between two rebuilds of the list, per 100 peers
)

// savedPeer is a node that is or was recently a member, with its last address.
type savedPeer struct {
	name   string
	addr   netip.AddrPort
	lostAt time.Time // when it was lost, in whole seconds of UTC; zero while it is a member
}

func (p *savedPeer) isLost() bool { return !p.lostAt.IsZero() }

// peersFile stores the addresses of the members in a file, so that this node finds them after a restart. Without
// Config.PeersFile it does nothing.
type peersFile struct {
	nodeDeps
	engine  *engine
	journal *journalFile                // beside this one
	known   atomic.Pointer[[]savedPeer] // while there are other members, this node comes first; nil without a file
	lastErr atomic.Pointer[error]       // why it cannot be written, if that is so

	file struct {
		sync.Mutex           // held while it is written, which can take long
		foreign    bool      // it is not one of peers, and is left alone
		told       time.Time // when that was logged
		notes      string    // lines that are no peers, as comments
		written    string    // its content, if nothing has changed since it was read or written
	}
}

// start reads the file, and updates it until Shutdown. It does not keep a journal next to a file
// that it has rejected, because the path is probably wrong.
func (p *peersFile) start() {
	if p.config.PeersFile == "" {
		return
	}
	list := p.load(time.Now().UTC().Truncate(time.Second))
	p.file.written = encodePeers(list, p.file.notes)
	p.known.Store(&list)
	p.tasks.start(p.run)
	if !p.file.foreign {
		p.tasks.start(p.journal.run)
	}
}

// load reads the file. Peers that were members count as lost until they are found.
func (p *peersFile) load(now time.Time) []savedPeer {
	path := p.config.PeersFile
	file := readFile(path, maxPeersFileSize, false)
	err := file.err
	if errors.Is(err, fs.ErrNotExist) {
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			p.log.write(peersDirMissing, path, err)
		}
		return nil
	}
	list, notes, hasHeader, firstBadLine := decodePeers(file.text, p.config.defaultPeerPort())
	if err == nil && firstBadLine != "" {
		err = newKindError(ErrMalformed, "%.80q is no peer", firstBadLine)
	}
	switch p.file.foreign = err != nil && !hasHeader; {
	case p.file.foreign:
		p.lastErr.Store(&err)
		p.log.write(peersFileUnusable, path, err)
	case err != nil:
		p.log.write(peersSkipped, path, err)
	}
	p.file.notes = notes
	for i := range list {
		if at := list[i].lostAt; at.IsZero() || at.After(now) {
			list[i].lostAt = now
		}
	}
	return list
}

// run writes the file when the members have changed, but not often.
func (p *peersFile) run() {
	for !p.lifecycle.isShutdown() {
		changed := p.engine.viewChanged() // before the members are read, so that no change is missed
		if p.save() {
			sleepContext(p.lifecycle.ctx, peersWriteInterval*3/4+rand.N(peersWriteInterval/2))
			continue // it may have failed
		}
		// Most changes, such as metadata updates, do not affect the file. Finding that out takes
		// time in proportion to the number of peers, so large clusters check less often.
		numPeers := max(len(*p.known.Load()), int(p.engine.view.numLive.Load()))
		sleepContext(p.lifecycle.ctx, mulDuration(peersCheckInterval, numPeers/100))
		select {
		case <-changed:
		case <-p.lifecycle.ctx.Done():
		}
	}
}

// startSave begins to write what has changed, if there is a file. The result is closed when that is done, but also if
// the disk hangs for too long.
func (p *peersFile) startSave() (done <-chan struct{}) {
	ctx, cancel := context.WithTimeout(context.Background(), finalSaveTimeout)
	enabled := p.known.Load() != nil
	if enabled {
		p.updateList() // now: this node may be about to leave
	}
	if !enabled || !p.tasks.start(func() { defer cancel(); p.save(); p.journal.save() }) {
		cancel()
	}
	return ctx.Done()
}

// updateList makes the list follow the members. After this node has left, it does nothing: the peers to which the node
// can return are those that it knew before.
func (p *peersFile) updateList() {
	self := p.engine.self.Load()
	if self == nil || self.State == StateLeft {
		return
	}
	var members []savedPeer
	for _, n := range p.engine.members() {
		if addr := addrPortOf(n.Addr, n.Port); n.Name != self.Name && isDialable(addr) {
			members = append(members, savedPeer{name: n.Name, addr: addr})
		}
	}
	known := *p.known.Load()
	if len(members) > 0 { // it does not matter any more where this node was before
		known = slices.DeleteFunc(slices.Clone(known), func(known savedPeer) bool { return known.name == self.Name })
	}
	list := mergePeers(known, members, p.lastState, time.Now(), max(p.config.ReconnectTimeout, minPeerRetention))
	if len(members) > 0 { // when this node starts again, one of the others may have its address
		list = slices.Insert(list, 0, savedPeer{name: self.Name, addr: addrPortOf(self.Addr, self.Port)})
	}
	p.known.Store(&list)
}

// lastState asks the core why a node is no longer a member.
func (p *peersFile) lastState(name string) (fate NodeStateType) {
	p.engine.read(func(c *core, now instant) { fate = c.knownFate(now, name) })
	return fate
}

// mergePeers returns the list that follows known, given the other members of the cluster. A member that died stays as a
// lost peer. A member that left is forgotten, and so is one that never answered, since names can be forged. While this
// node is alone, it forgets no peer because of its age or of their number: an old address may be the only way back to
// the cluster.
func mergePeers(known, members []savedPeer, fate func(name string) NodeStateType, now time.Time, retention time.Duration) []savedPeer {
	names, addrs := make(map[string]bool), make(map[netip.AddrPort]bool)
	for _, p := range members {
		names[p.name], addrs[p.addr] = true, true
	}
	list := slices.Clone(members)
	for _, p := range known {
		if names[p.name] && p.name != "" || addrs[p.addr] {
			continue
		}
		fate := fate(p.name)
		switch {
		case fate == StateLeft, !p.isLost() && fate != StateDead:
			continue
		case !p.isLost():
			p.lostAt = now.UTC().Truncate(time.Second)
		case len(members) > 0 && now.Sub(p.lostAt) > retention:
			continue
		}
		list = append(list, p)
	}
	// Members come first, and then those that were lost last.
	slices.SortFunc(list, func(a, b savedPeer) int {
		if a.isLost() != b.isLost() {
			return a.lostAt.Compare(b.lostAt)
		}
		return cmp.Or(b.lostAt.Compare(a.lostAt), strings.Compare(a.name, b.name), a.addr.Compare(b.addr))
	})
	if len(members) == 0 {
		return list
	}
	return list[:min(len(list), maxPeers)]
}

// seeds returns the peers that are not members, and for which no other search is running.
func (p *peersFile) seeds() (list []Address) {
	if p.known.Load() == nil {
		return nil
	}
	p.updateList()
	known := slices.Clone(*p.known.Load())
	alone := !slices.ContainsFunc(known, func(p savedPeer) bool { return !p.isLost() })
	rand.Shuffle(len(known), func(i, j int) { known[i], known[j] = known[j], known[i] })
	for _, peer := range known {
		if (alone || len(list) < maxPeersPerRound) && peer.isLost() && p.lastState(peer.name) != StateDead {
			list = append(list, Address{Addr: peer.addr.String(), Name: peer.name})
		}
	}
	return list
}

// hasPeer reports whether another node of that name is in the list.
func (p *peersFile) hasPeer(name string) bool {
	return name != "" && name != p.config.Name && slices.ContainsFunc(*p.known.Load(), func(known savedPeer) bool { return known.name == name })
}

// save writes the file if its content has changed, and reports whether it tried. While that fails, it says so once an
// hour, and not before others can write: the log may hang.
func (p *peersFile) save() (attempted bool) {
	p.updateList()
	p.file.Lock()
	text, shouldLog := encodePeers(*p.known.Load(), p.file.notes), false
	var err error
	if attempted = !p.file.foreign && p.file.written != text; attempted {
		if err = replaceFile(p.config.PeersFile, text); err == nil {
			p.file.written, p.file.told = text, time.Time{}
			p.lastErr.Store(nil)
		} else if p.lastErr.Store(&err); time.Since(p.file.told) >= time.Hour {
			p.file.told, shouldLog = time.Now(), true
		}
	}
	p.file.Unlock()
	if shouldLog {
		p.log.write(peersWriteFailed, p.config.PeersFile, err)
	}
	return attempted
}

// A file of peers is text with one peer per line:
//
//	memberlist peers 1
//	10.0.0.5:7946 member "node5"
//	10.0.0.6:7946 lost 2026-11-28T14:41:14Z "node6"
//
// Names are quoted as in Go. Empty lines and what follows a name are ignored. Lines that begin with # are kept. A list
// of IP addresses as for Join, without the first line, is a file of peers as well.
const peersHeader = "memberlist peers 1"

// encodePeers returns the content of a file. It leaves out what is beyond the size limit.
func encodePeers(list []savedPeer, comments string) string {
	var text strings.Builder
	fmt.Fprintln(&text, peersHeader)
	for _, p := range list {
		state := "member"
		if p.isLost() {
			state = "lost " + p.lostAt.Format(time.RFC3339)
		}
		line := fmt.Sprintf("%v %s %+q\n", p.addr, state, p.name)
		if text.Len()+len(line) > maxPeersFileSize {
			break
		}
		text.WriteString(line)
	}
	if text.Len()+len(comments) <= maxPeersFileSize {
		text.WriteString(comments)
	}
	return text.String()
}

// decodePeers returns the peers in a file, whether it has the header, and the first line that is no peer. notes are all
// of these lines, as comments. The file may have been saved by any editor.
func decodePeers(text string, defaultPort int) (list []savedPeer, comments string, hasHeader bool, firstBadLine string) {
	var kept strings.Builder
	for _, line := range splitLines(text) {
		line = trimSpace(line)
		found := decodePeerLine(line, defaultPort)
		switch {
		case strings.HasPrefix(line, "#"): // before peers: the name in an entry such as node5/10.0.0.5 could begin with it
			fmt.Fprintln(&kept, line)
		case len(found) > 0:
			list = append(list, found...)
		case line == peersHeader:
			hasHeader = true
		case line != "":
			firstBadLine = cmp.Or(firstBadLine, line)
			fmt.Fprintln(&kept, "#", line)
		}
	}
	return list, kept.String(), hasHeader, firstBadLine
}

// decodePeerLine returns the peer in a line, or those in a list of addresses. There is none if anything is wrong.
func decodePeerLine(line string, defaultPort int) (list []savedPeer) {
	addr, rest := cutWord(line)
	state, rest := cutWord(rest)
	entries, since := addr, ""
	switch state {
	case "lost":
		since, rest = cutWord(rest)
	case "member":
	default:
		entries, _, _ = strings.Cut(line, " #")
		rest = ""
	}
	lostAt, err := time.Parse(time.RFC3339, since)
	name, ok := parsePeerName(rest)
	if !ok || err != nil && state == "lost" {
		return nil
	}
	for _, entry := range splitEntries([]string{entries}) {
		target, err := parseJoinTarget(entry, defaultPort)
		if err != nil || len(target.ips) == 0 {
			return nil
		}
		p := savedPeer{name: cmp.Or(name, target.node), addr: netip.AddrPortFrom(target.ips[0], target.port), lostAt: lostAt.UTC()}
		if !isDialable(p.addr) || len(p.name) > maxNameLen {
			return nil
		}
		list = append(list, p)
	}
	return list
}

// peerNamePattern matches a name in quotes of any kind, or else one word with nothing but a comment behind it.
var peerNamePattern = regexp.MustCompile(`^(?:[` + quotationMarks + `](.*?)[` + quotationMarks + `](?:[\s\pZ]|$)|([^\s\pZ]*)(?:[\s\pZ]+#.*)?$)`)

// parsePeerName returns the name at the beginning of a text. It reports false if nobody can tell where the name ends.
func parsePeerName(text string) (name string, ok bool) {
	if quoted, err := strconv.QuotedPrefix(text); err == nil {
		name, _ = strconv.Unquote(quoted)
		return name, true
	}
	match := peerNamePattern.FindStringSubmatch(text)
	return strings.Join(match[min(1, len(match)):], ""), match != nil
}

// cutWord returns the first word of a line, and what follows it.
func cutWord(line string) (word, rest string) {
	if end := strings.IndexFunc(line, unicode.IsSpace); end >= 0 {
		return line[:end], strings.TrimSpace(line[end:])
	}
	return line, ""
}

// isDialable reports whether a node can be reached at an address.
func isDialable(addr netip.AddrPort) bool {
	return addr.IsValid() && addr.Port() != 0 && !addr.Addr().IsUnspecified() && !addr.Addr().IsMulticast()
}

// journalFile keeps the journal in a file beside that of the peers, so that a node which was killed knows its last minutes
// when it is back. Without Config.PeersFile there is none. The disk may hang, which holds up nothing else.
type journalFile struct {
	nodeDeps
	engine *engine

	mu       sync.Mutex // held while the file is written, which can take long
	writable bool       // it was read, and has nothing else than a journal; otherwise it is left alone
	numSaved int        // journal.noted of its content
}

// journalWriteInterval is the least time between two writes, jittered; Leave and Shutdown do not wait.
const journalWriteInterval = 10 * time.Second

func (f *journalFile) path() string { return f.config.PeersFile + ".journal" }

// run reads the file, and writes it when something has happened, until Shutdown.
func (f *journalFile) run() {
	f.load()
	f.dispatcher.waitUntilRunning() // or the first write would come before there is anything to write
	for !f.lifecycle.isShutdown() {
		f.save()
		sleepContext(f.lifecycle.ctx, journalWriteInterval*3/4+rand.N(journalWriteInterval/2))
	}
}

func (f *journalFile) load() {
	f.mu.Lock()
	defer f.mu.Unlock()
	file := readFile(f.path(), 2*maxJournalBytes, false)
	err := file.err
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	} else if err == nil && !looksLikeJournal(file.text) {
		err = errNotJournal
	}
	if f.writable = err == nil; !f.writable {
		f.log.write(journalFileUnusable, f.path(), err)
		return
	}
	saved, savedAt, ok := decodeJournal(file.text)
	if !ok { // it is missing, or was cut off when the machine stopped
		return
	}
	f.engine.read(func(c *core, now instant) { c.journal.restore(saved, now.add(-max(time.Since(savedAt), 0))) })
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
	if !f.writable {
		return
	}
	var snapshot journalSnapshot
	numRecorded := 0
	f.engine.read(func(c *core, now instant) {
		if numRecorded = c.journal.numWrites; numRecorded != f.numSaved {
			snapshot.Now, snapshot.Notes = millis(now), c.journal.entries()
		}
	})
	if numRecorded != f.numSaved && replaceFile(f.path(), encodeJournal(snapshot, time.Now())) == nil {
		f.numSaved = numRecorded
	}
}

// The file has a line of text with the time at which it was written, in ms since 1970, and a checksum. The journal as it
// is sent (W97) follows.
const journalHeader = "memberlist journal 1 "

func encodeJournal(snapshot journalSnapshot, at time.Time) string {
	body := snapshot.appendTo(nil)
	return fmt.Sprintf("%s%d %08x\n%s", journalHeader, at.UnixMilli(), crc32.ChecksumIEEE(body), body)
}

// decodeJournal returns the journal in a file, and when it was written, unless the file is damaged.
func decodeJournal(text string) (snapshot journalSnapshot, at time.Time, ok bool) {
	header, body, _ := strings.Cut(text, "\n")
	var unixMillis int64
	var sum uint32
	if _, err := fmt.Sscanf(header, journalHeader+"%d %08x", &unixMillis, &sum); err != nil || sum != crc32.ChecksumIEEE([]byte(body)) {
		return snapshot, at, false
	}
	snapshot, err := parseJournalSnapshot([]byte(body))
	return snapshot, time.UnixMilli(unixMillis), err == nil
}
