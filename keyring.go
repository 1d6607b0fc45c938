package memberlist

// This file implements the Keyring and the ways in which keys get into it: key rotation, key files,
// and the parsing of keys from text.

import (
	"bytes"
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"
	"unicode/utf8"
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
	return errKeySize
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
		existing[string(key)], next = nil, append(next, *found)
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

// decryptStats holds the number of decryptions and the time of the last one.
type decryptStats struct {
	count  atomic.Uint64
	lastAt atomic.Int64 // Unix nanoseconds; 0 if never
}

func (s *decryptStats) record(at time.Time) {
	s.count.Add(1)
	s.lastAt.Store(at.UnixNano())
}

func (s *decryptStats) load() (count uint64, last time.Time) {
	if at := s.lastAt.Load(); at != 0 {
		last = time.Unix(0, at)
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

// Key files.

// KeyFile returns a Keyring, for use as Config.Keyring, that holds the keys in the file at path.
// The first key is the primary key. While a node is running with this Keyring, the library reads
// the file once a second and applies any changes. If the file becomes unreadable or contains
// anything that is not a key, the Keyring keeps its current keys and the node logs the reason.
//
// The file holds one key per line, in any form that [ParseKey] accepts, or a JSON array of keys.
// Empty lines and everything after a "#" are ignored. A key that was added through Config.SecretKey
// is dropped when the file changes.
//
// To rotate a cluster's key, edit the file in three steps, and complete each step on all nodes
// before you start the next:
//
//  1. Add the new key after the old one.
//  2. Move the new key to the top.
//  3. Remove the old key once [Memberlist.KeyringStatus] shows that it is no longer in use.
//
// Alternatively, the application can call [Memberlist.RotateKey]. That changes the Keyring but not
// the file, and lasts only until the keys in the file change. Write the new key to the file
// afterward, because a node reads the file when it starts.
//
// A pipe, such as /dev/stdin, is read only once, to its end.
//
// KeyFile returns an error if the first read of the file fails.
func KeyFile(path string) (*Keyring, error) {
	ring := &Keyring{file: &keyFile{watchedFiles: watchedFiles{paths: []string{path}, maxSize: maxKeyFileSize}}}
	if _, err := ring.reloadFile(); err != nil {
		return nil, err
	}
	return ring, nil
}

// maxKeyFileSize is the maximum size of a key file, in bytes.
const maxKeyFileSize = 1 << 20

// keyFile is the file that a Keyring created by KeyFile watches.
type keyFile struct {
	mu sync.Mutex // held during a read, which can be slow
	watchedFiles
	keys [][]byte // the file's keys as last applied to the keyring
}

// reloadFile applies the keys in the key file to the keyring, and reports whether they have
// changed. If the file is unusable, it returns the error once rather than on every call.
func (k *Keyring) reloadFile() (changed bool, err error) {
	f := k.file
	f.mu.Lock()
	defer f.mu.Unlock()
	if changed, err = f.poll(time.Now()); err != nil || !changed {
		return false, err
	}
	keys, err := parseKeys(f.contents[0])
	if err != nil && isRawBytes(f.contents[0]) {
		err = errRawKey // line numbers and comments are meaningless in binary data
	}
	if err != nil {
		return false, fmt.Errorf("%s: %w", f.paths[0], err)
	}
	if slices.EqualFunc(keys, f.keys, bytes.Equal) {
		return false, nil // editing a comment must not undo the application's changes
	}
	f.keys = keys
	k.mu.Lock()
	defer k.mu.Unlock()
	return true, k.set(keys)
}

// parseKeys parses the content of a key file. It rejects two consecutive lines of 16
// space-separated hexadecimal bytes as ambiguous: they could be two keys, or one 32-byte key as
// printed by od.
func parseKeys(text string) (keys [][]byte, err error) {
	prevIsHexDump := false
	for i, line := range splitLines(text) {
		line, _, _ = strings.Cut(line, "#")
		for entry := range strings.FieldsFuncSeq(line, func(r rune) bool { return strings.ContainsRune("[],", r) }) {
			if trimSpace(entry) == "" {
				continue
			}
			key, err := ParseKey(entry)
			isHexDump := len(key) == 16 && len(strings.Fields(entry)) > 1
			if isHexDump && prevIsHexDump {
				err = errors.New("this line and the previous one could be one 32-byte key or two 16-byte keys: " +
					"write each key without spaces")
			}
			if err != nil {
				return nil, fmt.Errorf("line %d: %w", i+1, err)
			}
			keys, prevIsHexDump = append(keys, key), isHexDump
		}
	}
	if len(keys) == 0 {
		return nil, errors.New("the file contains no keys")
	}
	return keys, nil
}

// Parsing keys from text.

// ParseKey parses a key from text, such as a flag or an environment variable. To read keys from a
// file, use [KeyFile].
//
// A key is 16, 24 or 32 random bytes, written in hexadecimal or in base64. Both base64 alphabets
// are accepted, with or without padding. Surrounding white space, quotation marks and byte-order
// marks are ignored, as are a "0x" prefix and any spaces, colons and hyphens between hexadecimal
// digits. JSON escapes are decoded. Text that contains more than one key is an error. A string of
// 32 hexadecimal digits is read as 16 bytes, even though it is also valid base64.
//
// Some passphrases and file paths happen to be base64 of the right length, and so does a key that
// was encoded twice. ParseKey accepts these, and [Create] logs a warning about them. The error
// never contains any part of the key.
func ParseKey(text string) ([]byte, error) {
	key, err := decodeKey(text)
	if err != nil {
		return nil, cmp.Or(keyFormatError(text), err)
	}
	return key, nil
}

var (
	hexSeparatorRemover = strings.NewReplacer(" ", "", "\t", "", ":", "", "-", "")
	toStdBase64         = strings.NewReplacer("-", "+", "_", "/")
)

// decodeKey is ParseKey without the diagnosis of other formats.
func decodeKey(text string) ([]byte, error) {
	text = trimKey(text)
	var unescaped string
	if strings.Contains(text, `\`) && json.Unmarshal([]byte(`"`+text+`"`), &unescaped) == nil {
		text = trimKey(unescaped)
	}
	if text == "" {
		return nil, errors.New("key is empty: want 16, 24 or 32 bytes in hex or base64")
	}
	if n := countKeys(text); n > 1 {
		return nil, fmt.Errorf("found %d keys, want one", n)
	}
	digits := strings.ToLower(hexSeparatorRemover.Replace(text))
	fromHex, hexErr := hex.DecodeString(strings.TrimPrefix(digits, "0x"))
	std := toStdBase64.Replace(strings.TrimRight(text, "="))
	fromBase64, base64Err := base64.RawStdEncoding.Strict().DecodeString(std)
	switch {
	case hexErr == nil && ValidateKey(fromHex) == nil:
		return fromHex, nil
	case base64Err == nil && ValidateKey(fromBase64) == nil:
		return fromBase64, nil
	case hexErr == nil:
		return nil, fmt.Errorf("%w, got %d bytes in hex", errKeySize, len(fromHex))
	case base64Err == nil && isEncodedKey(fromBase64):
		return nil, fmt.Errorf("%w, but this key was encoded twice: decode it from base64 once", errKeySize)
	case base64Err == nil && !looksLikePassphrase(text):
		return nil, fmt.Errorf("%w, got %d bytes in base64", errKeySize, len(fromBase64))
	}
	space := ""
	if strings.ContainsFunc(text, unicode.IsSpace) {
		space = ", and contains white space"
	}
	return nil, fmt.Errorf("key of %d characters is neither hex nor base64 of random bytes%s: "+
		"give the key itself, not a passphrase or a file path", len(text), space)
}

// countKeys returns the number of keys in text if it is a list of keys, and otherwise 1. It tries
// all separators together and then each one alone, because the others can occur inside a key. A
// part that begins or ends with a colon or a hyphen is not a complete key: it continues in the
// adjacent part.
func countKeys(text string) int {
	text = strings.Join(strings.Fields(text), " ")
	isNotKey := func(part string) bool {
		_, err := decodeKey(part)
		return err != nil || strings.Trim(part, ":-") != part
	}
	for _, separators := range []string{" :-", " ", ":", "-"} {
		parts := strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune(separators, r) })
		if len(parts) > 1 && !slices.ContainsFunc(parts, isNotKey) {
			return len(parts)
		}
	}
	return 1
}

// trimKey strips encoding marks, and the white space and quotation marks around a key.
func trimKey(text string) string {
	return strings.TrimFunc(stripEncodingMarks(text), func(r rune) bool {
		return isBlank(r) || strings.ContainsRune(quotationMarks, r)
	})
}

var (
	errRawKey = errors.New("found raw bytes instead of text: encode the key in base64 or hex")

	assignmentPattern = regexp.MustCompile(`^((?:\w+\s+)?[$A-Za-z_][\w.:-]*)\s*=\s*[^=\s]`)
	commentPattern    = regexp.MustCompile(`/\*|(?:^|[\s",\[\]])//`)
)

// keyFormatError explains text that is not a key because it is in another common format. It
// returns nil if it does not recognize the format. The error never quotes the text.
func keyFormatError(text string) error {
	if isRawBytes(text) {
		return errRawKey
	}
	text = trimSpace(stripEncodingMarks(text))
	if strings.HasPrefix(text, "{") {
		return errors.New("found a JSON object: write only the key, or in a key file an array of keys")
	}
	// A padded base64 key with anything after it also looks like an assignment.
	if match := assignmentPattern.FindStringSubmatch(text); match != nil && !isEncodedKey([]byte(match[1])) {
		return errors.New(`found NAME=value: remove the name and the "=", and keep only the key`)
	}
	if commentPattern.MatchString(text) {
		return errors.New(`found a // or /* comment: remove it, or in a key file start it with "#"`)
	}
	return nil
}

// keyWarning describes why a valid key is probably a mistake, or returns "" if it looks fine.
// Random bytes practically never trigger a warning.
func keyWarning(key []byte) string {
	switch {
	case isEncodedKey(key):
		return "is the text of another key, as if encoded twice: nodes that decode it cannot communicate with this node"
	case bytes.HasSuffix(key, make([]byte, 8)):
		return "ends with zeros, like a buffer that was filled only partly or not at all: it is easy to guess"
	case looksLikePassphrase(base64.RawStdEncoding.EncodeToString(key)):
		return "is a word or a path that was decoded as base64: it is easy to guess, so replace it with random bytes"
	}
	return ""
}

// isRawBytes reports whether text is binary data. About half of all random bytes are control
// characters or invalid UTF-8, whereas text in UTF-16 or a legacy encoding has few of those.
func isRawBytes(text string) bool {
	text = strings.TrimPrefix(strings.TrimPrefix(text, "\xff\xfe"), "\xfe\xff")
	numBinary := 0
	for _, r := range text {
		if r == utf8.RuneError || r != 0 && unicode.IsControl(r) && !unicode.IsSpace(r) {
			numBinary++
		}
	}
	return 8*numBinary > len(text)
}

// isEncodedKey reports whether the bytes of key are themselves a key in hexadecimal or base64.
func isEncodedKey(key []byte) bool {
	_, err := decodeKey(string(key))
	return err == nil && !looksLikePassphrase(string(key))
}

// looksLikePassphrase reports whether text looks like a passphrase or a path rather than a key: it
// has no capital letters or digits, or it begins with a slash and has at most two such characters.
// In base64, one in five million random 16-byte keys looks like that, and longer keys practically
// never do.
func looksLikePassphrase(text string) bool {
	numUpperOrDigit := 0
	for _, r := range text {
		if unicode.IsUpper(r) || unicode.IsDigit(r) {
			numUpperOrDigit++
		}
	}
	return numUpperOrDigit == 0 || text[0] == '/' && numUpperOrDigit <= 2
}
