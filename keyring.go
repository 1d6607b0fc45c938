package memberlist

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// RotateKey replaces the key of a running cluster without an outage. Call it on all nodes with the same key. Set within
// to the longest time that can pass between the first call and the last one, such as the time in which a new
// configuration reaches all machines. On each node it
//
//  1. adds the key to Config.Keyring, so that this node can decrypt what others encrypt with it,
//  2. makes it the primary key after the time within, when all nodes have it,
//  3. removes the other keys when nothing has been decrypted with them for the time within,
//     and for a minute at least.
//
// It returns when the key is the only one in the ring. If ctx ends earlier, or after Shutdown, it returns an error and
// leaves the ring as it is, which does no harm; after a deadline errors.Is finds [ErrTimeout]. Call it again to
// continue. It waits as long as any node encrypts with an old key; KeyringStatus shows the use of each key. A node that
// starts during a rotation needs both keys.
//
// The key is the decoded bytes, as [ParseKey] returns them. Like [Create], RotateKey logs a warning
// if the key is still hex or base64 text, or is easy to guess.
//
// If other nodes of the program share the Keyring, their key changes as well. The old keys stay as long as any of these
// nodes decrypts something with them.
//
// A call with another key, such as the old one to go back, takes over from calls that have not returned yet: these
// return an error.
func (m *Memberlist) RotateKey(ctx context.Context, key []byte, within time.Duration) error {
	if err := m.life.usable(); err != nil {
		return err
	}
	if err := checkDuration("within", within); err != nil {
		return err
	}
	ring := m.config.Keyring
	if len(ring.load()) == 0 {
		return errNothingToRotate
	}
	if err := ring.beginRotation(key); err != nil {
		return err
	}
	warnOfKeyFlaw(m.log, key)
	ctx, cancel := m.life.limit(ctx)
	defer cancel()
	if indexOfKey(ring.load(), key) > 0 {
		begun := time.Now()
		err := ring.rotationStep(ctx, key, ring.use, func() time.Duration { return within - time.Since(begun) })
		if err != nil {
			return err
		}
	}
	rest, used, before := max(within, time.Minute), time.Now(), uint64(0)
	return ring.rotationStep(ctx, key, ring.retire, func() time.Duration {
		opened := uint64(0) // by the other keys; the times of KeyStatus are those of a clock that can be set
		for _, other := range m.KeyringStatus() {
			if !other.Primary {
				opened += other.Packets + other.Streams
			}
		}
		if opened != before {
			used, before = time.Now(), opened
		}
		return rest - time.Since(used)
	})
}

var (
	errNothingToRotate = errors.New("the node does not encrypt: there is no key to replace")
	errOtherRotation   = errors.New("the key is being replaced by another one since")
	errNoLongerPrimary = errors.New("the new key is not the primary one any more: the others remain")
)

// beginRotation adds the key that will replace all others, and ends rotations to other keys.
func (k *Keyring) beginRotation(key []byte) error {
	k.change.Lock()
	defer k.change.Unlock()
	err := k.add(key)
	if err == nil {
		k.rotation = bytes.Clone(key)
	}
	return err
}

// rotationStep makes a step of a rotation when no time is left. If there is a rotation to another key before that,
// it returns an error within a second.
func (k *Keyring) rotationStep(ctx context.Context, key []byte, step func(key []byte) error, left func() time.Duration) error {
	for {
		wait := left()
		k.change.Lock()
		var err error
		if !bytes.Equal(k.rotation, key) {
			err = errOtherRotation
		} else if wait <= 0 {
			err = step(key)
		}
		k.change.Unlock()
		if err != nil || wait <= 0 {
			return err
		}
		if !pause(ctx, min(wait, time.Second)) {
			return cause(ctx)
		}
	}
}

// retire removes all keys except the given one, which must be the primary one. The lock is held.
func (k *Keyring) retire(key []byte) error {
	if indexOfKey(k.load(), key) != 0 {
		return errNoLongerPrimary
	}
	return k.set([][]byte{key})
}

// KeyStatus describes the use of a key of the Keyring. If several nodes of a program share the Keyring, it describes
// the use by all of them.
type KeyStatus struct {
	// Fingerprint identifies the key without revealing it; see KeyFingerprint.
	Fingerprint string
	// Primary reports whether the key encrypts.
	Primary bool
	// Packets and Streams are how many of each the key has decrypted since it was added to the Keyring.
	Packets, Streams uint64
	// LastPacket and LastStream are when the key last decrypted a packet and a stream, or zero if it never did.
	LastPacket, LastStream time.Time
}

// LastUsed returns when the key last decrypted something, or zero if it never did.
func (s *KeyStatus) LastUsed() time.Time {
	if s.LastStream.After(s.LastPacket) {
		return s.LastStream
	}
	return s.LastPacket
}

// KeyringStatus returns what each key of Config.Keyring has decrypted, and when, in the order of the ring. To rotate a
// key, remove the old one when its LastUsed is some minutes old on all nodes: then no node encrypts with it any more.
// The result is nil if there are no keys.
func (m *Memberlist) KeyringStatus() []KeyStatus {
	var all []KeyStatus
	for i, key := range m.config.Keyring.load() {
		s := KeyStatus{Fingerprint: KeyFingerprint(key.key), Primary: i == 0}
		s.Packets, s.LastPacket = key.use.packets.read()
		s.Streams, s.LastStream = key.use.streams.read()
		all = append(all, s)
	}
	return all
}

// KeyFile returns a Keyring with the keys of a file, for Config.Keyring. The first key is the primary one. As long as a
// node with this Keyring runs, the library reads the file once a second, and the Keyring follows its changes. While the
// file cannot be read, or anything in it is no key, the Keyring keeps its keys, and the log of the node says why.
//
// The file has one key per line, in a form that [ParseKey] reads, or a JSON array of keys. Empty
// lines and everything after a "#" are ignored. A Config.SecretKey is lost when the file changes.
//
// To rotate the key of a cluster, change the file in three steps, and finish each step on all nodes before you begin
// the next one: add the new key behind the old one, put it first, and remove the old one when
// [Memberlist.KeyringStatus] shows that nobody uses it any more. A program can call [Memberlist.RotateKey] instead.
// That changes the Keyring but not the file, and lasts until the keys in the file change. So write the new key to the
// file afterwards, since a node that starts reads the file.
//
// A pipe, such as /dev/stdin, is read to its end, and only once.
//
// KeyFile returns an error if the file cannot be read the first time.
func KeyFile(path string) (*Keyring, error) {
	ring := &Keyring{file: &keyFile{watchedFiles: watchedFiles{names: []string{path}, limit: maxKeyFile}}}
	if _, err := ring.reloadFile(); err != nil {
		return nil, err
	}
	return ring, nil
}

// maxKeyFile is the maximum size of a file with keys.
const maxKeyFile = 1 << 20

type keyFile struct {
	mu sync.Mutex // held while it is read, which can take long
	watchedFiles
	keys [][]byte // the last ones that the ring took over
}

// reloadFile takes over the keys of the file, and reports whether they have changed. If it cannot, it returns the
// reason once.
func (k *Keyring) reloadFile() (changed bool, err error) {
	f := k.file
	f.mu.Lock()
	defer f.mu.Unlock()
	if changed, err = f.poll(time.Now()); err != nil || !changed {
		return false, err
	}
	keys, err := parseKeys(f.texts[0])
	if err != nil && isRawBytes(f.texts[0]) {
		err = errRawKey // line numbers and comments are meaningless in binary data
	}
	if err != nil {
		return false, fmt.Errorf("%s: %w", f.names[0], err)
	}
	if slices.EqualFunc(keys, f.keys, bytes.Equal) {
		return false, nil // so a comment does not undo what the program has changed
	}
	f.keys = keys
	k.change.Lock()
	defer k.change.Unlock()
	return true, k.set(keys)
}

// parseKeys reads the text of a file with keys. The tool od writes a key of 32 bytes as two lines with 16 pairs of digits.
// These could be two keys as well.
func parseKeys(text string) (keys [][]byte, err error) {
	pairsBefore := false
	for i, line := range linesOf(text) {
		line, _, _ = strings.Cut(line, "#")
		for entry := range strings.FieldsFuncSeq(line, func(r rune) bool { return strings.ContainsRune("[],", r) }) {
			if trimSpace(entry) == "" {
				continue
			}
			key, err := ParseKey(entry)
			pairs := len(key) == 16 && len(strings.Fields(entry)) > 1
			if pairs && pairsBefore {
				err = errors.New("this and the line before are one key of 32 bytes or two of 16: write each key without spaces")
			}
			if err != nil {
				return nil, fmt.Errorf("line %d: %w", i+1, err)
			}
			keys, pairsBefore = append(keys, key), pairs
		}
	}
	if len(keys) == 0 {
		return nil, errors.New("there is no key in it")
	}
	return keys, nil
}

// followFile keeps the ring in step with its file, if it has one, until Shutdown.
func (k *Keyring) followFile(s *services) {
	if k == nil || k.file == nil {
		return
	}
	s.tasks.start(func() {
		for pause(s.life.ctx, time.Second) {
			changed, err := k.reloadFile()
			if err != nil {
				s.log.write(keyFileUnusable, err)
			} else if changed {
				var keys []string
				for _, key := range k.load() {
					keys = append(keys, KeyFingerprint(key.key))
				}
				s.log.write(keysChanged, k.file.names[0], keys)
				k.warnOfFlaws(s.log)
			}
		}
	})
}
