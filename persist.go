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
	peersPause     = time.Minute     // least time between two writes, jittered; Leave and Shutdown do not wait
	peersMemory    = 24 * time.Hour  // least time for which a lost peer is remembered
	peersAtOnce    = 16              // most peers that are contacted in a round, unless this node is alone
	peersLastWrite = 5 * time.Second // how long Leave and Shutdown wait for the disk
	maxPeers       = 1024
	maxPeersFile   = 1 << 20 // bytes

	peersCheckInterval = 100 * time.Millisecond // between two rebuilds of the list, per 100 peers
)

// peer is a node that is or was recently a member, with its last address.
type peer struct {
	name string
	addr netip.AddrPort
	lost time.Time // when it was lost, in whole seconds of UTC; zero while it is a member
}

func (p *peer) isLost() bool { return !p.lost.IsZero() }

// peersFile stores the addresses of the members in a file, so that this node finds them after a restart. Without
// Config.PeersFile it does nothing.
type peersFile struct {
	services
	engine  *engine
	journal *journalFile           // beside this one
	known   atomic.Pointer[[]peer] // while there are other members, this node comes first; nil without a file
	fault   atomic.Pointer[error]  // why it cannot be written, if that is so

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
func (p *peersFile) load(now time.Time) []peer {
	path := p.config.PeersFile
	file := readFile(path, maxPeersFile, false)
	err := file.err
	if errors.Is(err, fs.ErrNotExist) {
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			p.log.write(peersDirMissing, path, err)
		}
		return nil
	}
	list, notes, headed, wrong := decodePeers(file.text, p.config.usualPort())
	if err == nil && wrong != "" {
		err = newKindError(ErrMalformed, "%.80q is no peer", wrong)
	}
	switch p.file.foreign = err != nil && !headed; {
	case p.file.foreign:
		p.fault.Store(&err)
		p.log.write(peersFileUnusable, path, err)
	case err != nil:
		p.log.write(peersSkipped, path, err)
	}
	p.file.notes = notes
	for i := range list {
		if at := list[i].lost; at.IsZero() || at.After(now) {
			list[i].lost = now
		}
	}
	return list
}

// run writes the file when the members have changed, but not often.
func (p *peersFile) run() {
	for !p.life.isDown() {
		changed := p.engine.viewChange() // before the members are read, so that no change is missed
		if p.save() {
			pause(p.life.ctx, peersPause*3/4+rand.N(peersPause/2))
			continue // it may have failed
		}
		// Most changes, such as metadata updates, do not affect the file. Finding that out takes
		// time in proportion to the number of peers, so large clusters check less often.
		numPeers := max(len(*p.known.Load()), int(p.engine.view.live.Load()))
		pause(p.life.ctx, times(peersCheckInterval, numPeers/100))
		select {
		case <-changed:
		case <-p.life.ctx.Done():
		}
	}
}

// startSave begins to write what has changed, if there is a file. The result is closed when that is done, but also if
// the disk hangs for too long.
func (p *peersFile) startSave() (done <-chan struct{}) {
	ctx, cancel := context.WithTimeout(context.Background(), peersLastWrite)
	wanted := p.known.Load() != nil
	if wanted {
		p.updateList() // now: this node may be about to leave
	}
	if !wanted || !p.tasks.start(func() { defer cancel(); p.save(); p.journal.save() }) {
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
	var members []peer
	for _, n := range p.engine.members() {
		if addr := addrPortOf(n.Addr, n.Port); n.Name != self.Name && dialable(addr) {
			members = append(members, peer{name: n.Name, addr: addr})
		}
	}
	known := *p.known.Load()
	if len(members) > 0 { // it does not matter any more where this node was before
		known = slices.DeleteFunc(slices.Clone(known), func(known peer) bool { return known.name == self.Name })
	}
	list := nextPeers(known, members, p.fate, time.Now(), max(p.config.ReconnectTimeout, peersMemory))
	if len(members) > 0 { // when this node starts again, one of the others may have its address
		list = slices.Insert(list, 0, peer{name: self.Name, addr: addrPortOf(self.Addr, self.Port)})
	}
	p.known.Store(&list)
}

// fate asks the core why a node is no longer a member.
func (p *peersFile) fate(name string) (fate NodeStateType) {
	p.engine.read(func(c *core, now instant) { fate = c.fateOf(now, name) })
	return fate
}

// nextPeers returns the list that follows known, given the other members of the cluster. A member that died stays as a
// lost peer. A member that left is forgotten, and so is one that never answered, since names can be forged. While this
// node is alone, it forgets no peer because of its age or of their number: an old address may be the only way back to
// the cluster.
func nextPeers(known, members []peer, fate func(name string) NodeStateType, now time.Time, keep time.Duration) []peer {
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
			p.lost = now.UTC().Truncate(time.Second)
		case len(members) > 0 && now.Sub(p.lost) > keep:
			continue
		}
		list = append(list, p)
	}
	// Members come first, and then those that were lost last.
	slices.SortFunc(list, func(a, b peer) int {
		if a.isLost() != b.isLost() {
			return a.lost.Compare(b.lost)
		}
		return cmp.Or(b.lost.Compare(a.lost), strings.Compare(a.name, b.name), a.addr.Compare(b.addr))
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
	alone := !slices.ContainsFunc(known, func(p peer) bool { return !p.isLost() })
	rand.Shuffle(len(known), func(i, j int) { known[i], known[j] = known[j], known[i] })
	for _, peer := range known {
		if (alone || len(list) < peersAtOnce) && peer.isLost() && p.fate(peer.name) != StateDead {
			list = append(list, Address{Addr: peer.addr.String(), Name: peer.name})
		}
	}
	return list
}

// remembers reports whether another node of that name is in the list.
func (p *peersFile) remembers(name string) bool {
	return name != "" && name != p.config.Name && slices.ContainsFunc(*p.known.Load(), func(known peer) bool { return known.name == name })
}

// save writes the file if its content has changed, and reports whether it tried. While that fails, it says so once an
// hour, and not before others can write: the log may hang.
func (p *peersFile) save() (tried bool) {
	p.updateList()
	p.file.Lock()
	text, tell := encodePeers(*p.known.Load(), p.file.notes), false
	var err error
	if tried = !p.file.foreign && p.file.written != text; tried {
		if err = replaceFile(p.config.PeersFile, text); err == nil {
			p.file.written, p.file.told = text, time.Time{}
			p.fault.Store(nil)
		} else if p.fault.Store(&err); time.Since(p.file.told) >= time.Hour {
			p.file.told, tell = time.Now(), true
		}
	}
	p.file.Unlock()
	if tell {
		p.log.write(peersUnwritten, p.config.PeersFile, err)
	}
	return tried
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
func encodePeers(list []peer, notes string) string {
	var text strings.Builder
	fmt.Fprintln(&text, peersHeader)
	for _, p := range list {
		state := "member"
		if p.isLost() {
			state = "lost " + p.lost.Format(time.RFC3339)
		}
		line := fmt.Sprintf("%v %s %+q\n", p.addr, state, p.name)
		if text.Len()+len(line) > maxPeersFile {
			break
		}
		text.WriteString(line)
	}
	if text.Len()+len(notes) <= maxPeersFile {
		text.WriteString(notes)
	}
	return text.String()
}

// decodePeers returns the peers in a file, whether it has the header, and the first line that is no peer. notes are all
// of these lines, as comments. The file may have been saved by any editor.
func decodePeers(text string, defaultPort int) (list []peer, notes string, headed bool, wrong string) {
	var comments strings.Builder
	for _, line := range linesOf(text) {
		line = trimSpace(line)
		found := decodePeer(line, defaultPort)
		switch {
		case strings.HasPrefix(line, "#"): // before peers: the name in an entry such as node5/10.0.0.5 could begin with it
			fmt.Fprintln(&comments, line)
		case len(found) > 0:
			list = append(list, found...)
		case line == peersHeader:
			headed = true
		case line != "":
			wrong = cmp.Or(wrong, line)
			fmt.Fprintln(&comments, "#", line)
		}
	}
	return list, comments.String(), headed, wrong
}

// decodePeer returns the peer in a line, or those in a list of addresses. There is none if anything is wrong.
func decodePeer(line string, defaultPort int) (list []peer) {
	at, rest := cutWord(line)
	state, rest := cutWord(rest)
	entries, since := at, ""
	switch state {
	case "lost":
		since, rest = cutWord(rest)
	case "member":
	default:
		entries, _, _ = strings.Cut(line, " #")
		rest = ""
	}
	lost, err := time.Parse(time.RFC3339, since)
	name, ok := firstName(rest)
	if !ok || err != nil && state == "lost" {
		return nil
	}
	for _, entry := range singleEntries([]string{entries}) {
		target, err := parseJoinTarget(entry, defaultPort)
		if err != nil || len(target.ips) == 0 {
			return nil
		}
		p := peer{name: cmp.Or(name, target.node), addr: netip.AddrPortFrom(target.ips[0], target.port), lost: lost.UTC()}
		if !dialable(p.addr) || len(p.name) > maxNameLen {
			return nil
		}
		list = append(list, p)
	}
	return list
}

// typedName matches a name in quotes of any kind, or else one word with nothing but a comment behind it.
var typedName = regexp.MustCompile(`^(?:[` + quotationMarks + `](.*?)[` + quotationMarks + `](?:[\s\pZ]|$)|([^\s\pZ]*)(?:[\s\pZ]+#.*)?$)`)

// firstName returns the name at the beginning of a text. It reports false if nobody can tell where the name ends.
func firstName(text string) (name string, ok bool) {
	if quoted, err := strconv.QuotedPrefix(text); err == nil {
		name, _ = strconv.Unquote(quoted)
		return name, true
	}
	typed := typedName.FindStringSubmatch(text)
	return strings.Join(typed[min(1, len(typed)):], ""), typed != nil
}

// cutWord returns the first word of a line, and what follows it.
func cutWord(line string) (word, rest string) {
	if end := strings.IndexFunc(line, unicode.IsSpace); end >= 0 {
		return line[:end], strings.TrimSpace(line[end:])
	}
	return line, ""
}

// dialable reports whether a node can be reached at an address.
func dialable(addr netip.AddrPort) bool {
	return addr.IsValid() && addr.Port() != 0 && !addr.Addr().IsUnspecified() && !addr.Addr().IsMulticast()
}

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
