package memberlist

// This file implements the Keyring: its keys, their usage statistics, and the steps of a rotation.

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Keyring holds the encryption keys of a cluster. The first key is the primary key and encrypts
// outgoing messages; any key can decrypt incoming ones. To rotate the key of a running cluster, add
// the new key on all nodes, then make it the primary key on all nodes, and finally remove the old
// key.
//
// A change takes effect with the next packet and the next stream. The zero value is an empty
// keyring, which does not encrypt. A Keyring is safe for concurrent use and must not be copied.
type Keyring struct {
	mu sync.Mutex // serializes changes to keys

	// keys is copy-on-write and its elements are immutable, so it can be read for every packet
	// without a lock.
	keys atomic.Pointer[[]aeadKey]

	rotationKey []byte   // key of the latest RotateKey call; guarded by mu
	file        *keyFile // nil unless the keyring was created by KeyFile

	// secretKey is the Config.SecretKey for which Create made the keyring. It is empty if the
	// application made the keyring.
	secretKey string

	// fromEmptyKey is set if NewKeyring was given an empty but non-nil key, which typically comes
	// from an unset variable.
	fromEmptyKey bool
}

// NewKeyring returns a keyring that holds primaryKey followed by keys, in order and without
// duplicates. A key of 16, 24 or 32 bytes selects AES-128, AES-192 or AES-256. If no keys are given
// at all, the keyring is empty. It is an error to pass keys without a primary key.
func NewKeyring(keys [][]byte, primaryKey []byte) (*Keyring, error) {
	ring := new(Keyring)
	if len(primaryKey) == 0 {
		if len(keys) > 0 {
			return nil, errors.New("empty primary key not allowed")
		}
		ring.fromEmptyKey = primaryKey != nil
		return ring, nil
	}
	if err := ring.set(slices.Concat([][]byte{primaryKey}, keys)); err != nil {
		return nil, err
	}
	return ring, nil
}

var errKeySize = errors.New("key size must be 16, 24 or 32 bytes")

// ValidateKey returns an error unless key is 16, 24 or 32 bytes long.
func ValidateKey(key []byte) error {
	switch len(key) {
	case 16, 24, 32:
		return nil
	}
	return errKeySize // applications compare the whole text, which hashicorp/memberlist has too
}

// AddKey adds a key, which is then available for decryption. The first key added to an empty
// keyring becomes the primary key. Adding a key that is already present does nothing.
func (k *Keyring) AddKey(key []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.add(key)
}

// UseKey makes key the primary key. The other keys keep their order. It returns an error if key is
// not in the keyring.
func (k *Keyring) UseKey(key []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.makePrimary(key)
}

// RemoveKey removes a key from the keyring. It returns an error for the primary key, and does
// nothing if the key is not present.
func (k *Keyring) RemoveKey(key []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if indexOfKey(k.load(), key) == 0 {
		return errors.New("removing the primary key is not allowed")
	}
	return k.set(slices.DeleteFunc(k.GetKeys(), func(other []byte) bool { return bytes.Equal(other, key) }))
}

// GetKeys returns copies of all keys, starting with the primary key.
func (k *Keyring) GetKeys() [][]byte {
	keys := k.load()
	copies := make([][]byte, len(keys))
	for i := range keys {
		copies[i] = bytes.Clone(keys[i].key)
	}
	return copies
}

// GetPrimaryKey returns a copy of the primary key, or nil if the keyring is empty.
func (k *Keyring) GetPrimaryKey() []byte {
	if keys := k.load(); len(keys) > 0 {
		return bytes.Clone(keys[0].key)
	}
	return nil
}

// add implements AddKey. k.mu must be held.
func (k *Keyring) add(key []byte) error {
	keys := k.load()
	if indexOfKey(keys, key) >= 0 {
		return nil
	}
	added, err := newAEADKey(key)
	if err == nil {
		keys = append(slices.Clip(keys), added)
		k.keys.Store(&keys)
	}
	return err
}

// makePrimary implements UseKey. k.mu must be held.
func (k *Keyring) makePrimary(key []byte) error {
	if indexOfKey(k.load(), key) < 0 {
		return errors.New("requested key is not in the keyring")
	}
	return k.set(slices.Concat([][]byte{key}, k.GetKeys()))
}

// set replaces the contents of the keyring with keys, ignoring duplicates. Keys that remain keep
// their usage statistics. On error, the keyring is unchanged. k.mu must be held.
func (k *Keyring) set(keys [][]byte) error {
	existing := make(map[string]*aeadKey) // nil once the key is in next
	for i, key := range k.load() {
		existing[string(key.key)] = &k.load()[i]
	}
	var next []aeadKey
	for _, key := range keys {
		found, known := existing[string(key)]
		if known && found == nil {
			continue
		}
		if !known {
			added, err := newAEADKey(key)
			if err != nil {
				return err
			}
			found = &added
		}
		existing[string(key)] = nil
		next = append(next, *found)
	}
	k.keys.Store(&next)
	return nil
}

// load returns the current keys, which the caller must not modify. A nil keyring has no keys.
func (k *Keyring) load() []aeadKey {
	if k == nil {
		return nil
	}
	if keys := k.keys.Load(); keys != nil {
		return *keys
	}
	return nil
}

// aeadKey is a key with its AES-GCM cipher. The cipher is created only once, because that costs
// more than encrypting a small packet.
type aeadKey struct {
	key   []byte
	aead  cipher.AEAD
	usage *keyUsage
}

// newAEADKey validates and copies key, and creates its cipher.
func newAEADKey(key []byte) (aeadKey, error) {
	if err := ValidateKey(key); err != nil {
		return aeadKey{}, err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return aeadKey{}, err
	}
	// This is the only GCM that package cipher allows in FIPS 140-only mode.
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		return aeadKey{}, err
	}
	return aeadKey{key: bytes.Clone(key), aead: aead, usage: new(keyUsage)}, nil
}

func indexOfKey(keys []aeadKey, key []byte) int {
	return slices.IndexFunc(keys, func(k aeadKey) bool { return bytes.Equal(k.key, key) })
}

// Usage statistics.

// KeyStatus describes how a key in the Keyring has been used. If several nodes in a process share
// the Keyring, it covers all of them.
type KeyStatus struct {
	// Fingerprint identifies the key without revealing it; see KeyFingerprint.
	Fingerprint string

	// Primary reports whether this is the primary key, which encrypts outgoing messages.
	Primary bool

	// Packets and Streams count the packets and streams that the key has decrypted since it was
	// added to the Keyring.
	Packets, Streams uint64

	// LastPacket and LastStream are when the key last decrypted a packet and a stream. They are
	// zero if it never has.
	LastPacket, LastStream time.Time
}

// LastUsed returns when the key last decrypted a packet or a stream, or the zero time if it never
// has.
func (s *KeyStatus) LastUsed() time.Time {
	if s.LastStream.After(s.LastPacket) {
		return s.LastStream
	}
	return s.LastPacket
}

// KeyFingerprint returns eight hexadecimal digits that identify a key without revealing it. They
// are a prefix of a SHA-256 hash.
func KeyFingerprint(key []byte) string {
	sum := sha256.Sum256(append([]byte("memberlist key "), key...))
	return hex.EncodeToString(sum[:4])
}

// keyUsage counts the packets and streams that a key has decrypted, across all nodes that share the
// keyring.
type keyUsage struct{ packets, streams decryptStats }

// decryptStats holds the number of decryptions and the time of the last one. That time is stored as
// an offset on the monotonic clock, so that its age stays correct when the wall clock is set.
type decryptStats struct {
	count  atomic.Uint64
	origin atomic.Pointer[time.Time] // the time of the first decryption
	lastAt atomic.Int64              // nanoseconds since origin
}

func (s *decryptStats) record(at time.Time) {
	if s.origin.Load() == nil {
		first := at // a copy, so that later calls do not allocate
		s.origin.CompareAndSwap(nil, &first)
	}
	s.count.Add(1)
	s.lastAt.Store(int64(at.Sub(*s.origin.Load())))
}

func (s *decryptStats) load() (count uint64, last time.Time) {
	if origin := s.origin.Load(); origin != nil {
		last = correctedTime(origin.Add(time.Duration(s.lastAt.Load())), time.Now())
	}
	return s.count.Load(), last
}

// Key rotation. Memberlist.RotateKey drives these steps.

var (
	errNothingToRotate    = errors.New("encryption is not enabled, so there is no key to rotate")
	errRotationSuperseded = errors.New("key rotation superseded by a rotation to another key")
	errNoLongerPrimary    = errors.New("the new key is no longer the primary key, so the other keys were not removed")
)

// beginRotation adds the key that is to replace all others. It supersedes any rotation to a
// different key.
func (k *Keyring) beginRotation(key []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	err := k.add(key)
	if err == nil {
		k.rotationKey = bytes.Clone(key)
	}
	return err
}

// runRotationStep waits until remaining reports that no time is left, then calls step with k.mu
// held. If a rotation to a different key begins in the meantime, it returns errRotationSuperseded
// within a second.
func (k *Keyring) runRotationStep(
	ctx context.Context, key []byte, step func(key []byte) error, remaining func() time.Duration,
) error {
	for {
		wait := remaining()
		k.mu.Lock()
		var err error
		if !bytes.Equal(k.rotationKey, key) {
			err = errRotationSuperseded
		} else if wait <= 0 {
			err = step(key)
		}
		k.mu.Unlock()
		if err != nil || wait <= 0 {
			return err
		}
		if !sleepContext(ctx, min(wait, time.Second)) {
			return contextError(ctx)
		}
	}
}

// removeOthers removes all keys except key, which must be the primary key. k.mu must be held.
func (k *Keyring) removeOthers(key []byte) error {
	if indexOfKey(k.load(), key) != 0 {
		return errNoLongerPrimary
	}
	return k.set([][]byte{key})
}
