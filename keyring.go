package memberlist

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

var errKeySize = errors.New("key size must be 16, 24 or 32 bytes")

// Keyring holds the keys of a cluster. The primary key, which is the first one, encrypts messages; every key decrypts
// them. To rotate the key of a running cluster, add the new key on all nodes, then make it primary on all nodes, then
// remove the old key.
//
// A change applies to the next packet and the next stream. The zero value is an empty ring, which encrypts nothing. A
// Keyring is safe for concurrent use and must not be copied.
type Keyring struct {
	mu sync.Mutex // held while keys are replaced

	// keys is always replaced as a whole, and its elements never change. So readers, one for each packet, need no lock.
	keys atomic.Pointer[[]aeadKey]

	rotationKey  []byte   // the key of the latest call of RotateKey; guarded by change
	file         *keyFile // nil if the ring follows none
	secretKey    string   // the Config.SecretKey for which Create made it; empty if the program did
	fromEmptyKey bool     // it was made with an empty key, as that of a variable that is not set
}

// aeadKey is a key and its cipher. The cipher is made only once, since that costs more than sealing a small packet.
type aeadKey struct {
	key   []byte
	aead  cipher.AEAD
	usage *keyUsage
}

// NewKeyring returns a ring with the primary key and the others, in order and without duplicates. Keys of 16, 24 or 32
// bytes select AES-128, AES-192 or AES-256. Without any key the ring is empty. It is an error to pass keys without a
// primary key.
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

// ValidateKey returns an error unless the key has 16, 24 or 32 bytes.
func ValidateKey(key []byte) error {
	switch len(key) {
	case 16, 24, 32:
		return nil
	}
	return errKeySize
}

var (
	hexSeparatorRemover = strings.NewReplacer(" ", "", "\t", "", ":", "", "-", "")
	toStdBase64         = strings.NewReplacer("-", "+", "_", "/")
)

// ParseKey reads a key from text, such as a flag or an environment variable; [KeyFile] reads a file. A key has 16, 24
// or 32 random bytes, written in hexadecimal digits or in base64 with either alphabet, with or without padding. Space,
// quotes and byte-order marks around it are ignored, and so are "0x", spaces, colons and hyphens in hexadecimal digits.
// Escapes of JSON are read. Two keys are an error. Text of 32 hexadecimal digits is read as 16 bytes, although it could be base64 as well.
//
// Some passphrases and paths of files are base64 of the right length, and so is a key that was encoded twice. ParseKey
// reads them like other keys, and [Create] logs a warning. The error never contains any part of the key.
func ParseKey(text string) ([]byte, error) {
	key, err := decodeKey(text)
	if err != nil {
		return nil, cmp.Or(keyFormatError(text), err)
	}
	return key, nil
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

// decodeKey is ParseKey without the diagnosis of other formats.
func decodeKey(text string) ([]byte, error) {
	text = trimKey(text)
	var unescaped string
	if strings.Contains(text, `\`) && json.Unmarshal([]byte(`"`+text+`"`), &unescaped) == nil {
		text = trimKey(unescaped)
	}
	if text == "" {
		return nil, errors.New("key is empty: 16, 24 or 32 bytes in hex or base64 are needed")
	}
	if n := countKeys(text); n > 1 {
		return nil, fmt.Errorf("there are %d keys where one belongs", n)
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
		return nil, fmt.Errorf("%w, and these are %d bytes in hex", errKeySize, len(fromHex))
	case base64Err == nil && isEncodedKey(fromBase64):
		return nil, fmt.Errorf("%w, and this one was encoded twice: decode it from base64 once", errKeySize)
	case base64Err == nil && !looksLikePassphrase(text):
		return nil, fmt.Errorf("%w, and these are %d bytes in base64", errKeySize, len(fromBase64))
	}
	space := ""
	if strings.ContainsFunc(text, unicode.IsSpace) {
		space = ", and has white space in it"
	}
	return nil, fmt.Errorf("key of %d characters is neither hex nor base64 of random bytes%s: the key itself is needed, not a passphrase or the path of a file", len(text), space)
}

// countKeys returns how many keys a text has if it is a list of them, and otherwise 1. Each kind of gap is also tried
// alone, since the others can be inside of the keys. A part that ends with a colon or a hyphen goes on in the next one.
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

// trimKey removes what can surround the text of a key.
func trimKey(text string) string {
	return strings.TrimFunc(stripEncodingMarks(text), func(r rune) bool { return isBlank(r) || strings.ContainsRune(quotationMarks, r) })
}

// looksLikePassphrase reports whether a text is a passphrase or a path: it has no capital letter and no digit,
// or begins with a slash and has at most two of them. Of the keys of 16 random bytes in base64, one
// in five million looks like that, and of longer ones practically none.
func looksLikePassphrase(text string) bool {
	numUpperOrDigit := 0
	for _, r := range text {
		if unicode.IsUpper(r) || unicode.IsDigit(r) {
			numUpperOrDigit++
		}
	}
	return numUpperOrDigit == 0 || text[0] == '/' && numUpperOrDigit <= 2
}

// isEncodedKey reports whether a key, or what should be one, is the text of another key.
func isEncodedKey(key []byte) bool {
	_, err := decodeKey(string(key))
	return err == nil && !looksLikePassphrase(string(key))
}

// keyWarning says what is wrong with a key that works but is hardly meant, or returns the empty string.
// Random bytes practically never look like that.
func keyWarning(key []byte) string {
	switch {
	case isEncodedKey(key):
		return "is the text of another key, as if encoded twice: nodes that decode it do not understand this one"
	case bytes.HasSuffix(key, make([]byte, 8)):
		return "ends with zeros, as a buffer into which too little was copied, or nothing: others can guess it"
	case looksLikePassphrase(base64.RawStdEncoding.EncodeToString(key)):
		return "is a word or a path that was taken for base64: others can guess it, so exchange it for random bytes"
	}
	return ""
}

// AddKey adds a key, which from then on decrypts messages. The first key of an empty ring becomes the primary key.
// Adding a key that is in the ring does nothing.
func (k *Keyring) AddKey(key []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.add(key)
}

// add is AddKey. The lock is held.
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

// set gives the ring these keys, each of them once. Keys that stay keep their counts. After an error
// the ring is as before. The lock is held.
func (k *Keyring) set(keys [][]byte) error {
	existing := make(map[string]*aeadKey) // nil for those that next has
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

// UseKey makes a key of the ring the primary key. The others keep their order. A key
// that is not in the ring is an error.
func (k *Keyring) UseKey(key []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.makePrimary(key)
}

// makePrimary makes a key the primary one. The lock is held.
func (k *Keyring) makePrimary(key []byte) error {
	if indexOfKey(k.load(), key) < 0 {
		return errors.New("requested key is not in the keyring")
	}
	return k.set(slices.Concat([][]byte{key}, k.GetKeys()))
}

// RemoveKey removes a key from the ring. Removing the primary key is an error.
// Removing a key that is not in the ring does nothing.
func (k *Keyring) RemoveKey(key []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if indexOfKey(k.load(), key) == 0 {
		return errors.New("removing the primary key is not allowed")
	}
	return k.set(slices.DeleteFunc(k.GetKeys(), func(other []byte) bool { return bytes.Equal(other, key) }))
}

// GetKeys returns copies of all keys, the primary one first.
func (k *Keyring) GetKeys() [][]byte {
	keys := k.load()
	copies := make([][]byte, len(keys))
	for i := range keys {
		copies[i] = bytes.Clone(keys[i].key)
	}
	return copies
}

// GetPrimaryKey returns a copy of the primary key, or nil if the ring is empty.
func (k *Keyring) GetPrimaryKey() []byte {
	if keys := k.load(); len(keys) > 0 {
		return bytes.Clone(keys[0].key)
	}
	return nil
}

// load returns the current keys. They must not be changed. A nil ring has none.
func (k *Keyring) load() []aeadKey {
	if k == nil {
		return nil
	}
	if keys := k.keys.Load(); keys != nil {
		return *keys
	}
	return nil
}

func newAEADKey(key []byte) (aeadKey, error) {
	if err := ValidateKey(key); err != nil {
		return aeadKey{}, err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return aeadKey{}, err
	}
	aead, err := cipher.NewGCMWithRandomNonce(block) // the only GCM of package cipher in FIPS 140-only mode
	if err != nil {
		return aeadKey{}, err
	}
	return aeadKey{key: bytes.Clone(key), aead: aead, usage: new(keyUsage)}, nil
}

func indexOfKey(keys []aeadKey, key []byte) int {
	return slices.IndexFunc(keys, func(k aeadKey) bool { return bytes.Equal(k.key, key) })
}

// keyUsage counts what a key of a ring has decrypted, for all nodes that use the ring.
type keyUsage struct{ packets, streams decryptStats }

// decryptStats is the number of decrypted packets or streams, and the time of the last one.
type decryptStats struct {
	count  atomic.Uint64
	lastAt atomic.Int64 // in nanoseconds since 1970; 0 if never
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

// KeyFingerprint returns eight hexadecimal digits that identify a key. They are the
// beginning of a SHA-256 sum and do not reveal the key.
func KeyFingerprint(key []byte) string {
	sum := sha256.Sum256(append([]byte("memberlist key "), key...))
	return hex.EncodeToString(sum[:4])
}

var (
	errNothingToRotate    = errors.New("the node does not encrypt: there is no key to replace")
	errRotationSuperseded = errors.New("the key is being replaced by another one since")
	errNoLongerPrimary    = errors.New("the new key is not the primary one any more: the others remain")
)

// beginRotation adds the key that will replace all others, and ends rotations to other keys.
func (k *Keyring) beginRotation(key []byte) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	err := k.add(key)
	if err == nil {
		k.rotationKey = bytes.Clone(key)
	}
	return err
}

// runRotationStep makes a step of a rotation when no time is left. If there is a rotation to another key before that,
// it returns an error within a second.
func (k *Keyring) runRotationStep(ctx context.Context, key []byte, step func(key []byte) error, remaining func() time.Duration) error {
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

// removeOthers removes all keys except the given one, which must be the primary one. The lock is held.
func (k *Keyring) removeOthers(key []byte) error {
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
	ring := &Keyring{file: &keyFile{watchedFiles: watchedFiles{paths: []string{path}, maxSize: maxKeyFileSize}}}
	if _, err := ring.reloadFile(); err != nil {
		return nil, err
	}
	return ring, nil
}

// maxKeyFileSize is the maximum size of a file with keys.
const maxKeyFileSize = 1 << 20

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
	keys, err := parseKeys(f.contents[0])
	if err != nil && isRawBytes(f.contents[0]) {
		err = errRawKey // line numbers and comments are meaningless in binary data
	}
	if err != nil {
		return false, fmt.Errorf("%s: %w", f.paths[0], err)
	}
	if slices.EqualFunc(keys, f.keys, bytes.Equal) {
		return false, nil // so a comment does not undo what the program has changed
	}
	f.keys = keys
	k.mu.Lock()
	defer k.mu.Unlock()
	return true, k.set(keys)
}

// parseKeys reads the text of a file with keys. The tool od writes a key of 32 bytes as two lines with 16 pairs of digits.
// These could be two keys as well.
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
				err = errors.New("this and the line before are one key of 32 bytes or two of 16: write each key without spaces")
			}
			if err != nil {
				return nil, fmt.Errorf("line %d: %w", i+1, err)
			}
			keys, prevIsHexDump = append(keys, key), isHexDump
		}
	}
	if len(keys) == 0 {
		return nil, errors.New("there is no key in it")
	}
	return keys, nil
}
