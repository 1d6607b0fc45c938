package memberlist

import (
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	firstKey  = []byte("\xfb\xff\x3e3456789abcdef0123456789abcdef")
	secondKey = []byte("fedcba9876543210")
)

// A file with keys is read as people and programs save it.
func TestKeyFileIsReadHoweverItWasSaved(t *testing.T) {
	first, second := base64.StdEncoding.EncodeToString(firstKey), hex.EncodeToString(secondKey)
	plain := first + "\n" + second + "\n"
	for name, text := range map[string]string{
		"plain":              plain,
		"no last line end":   strings.TrimSpace(plain),
		"CRLF":               strings.ReplaceAll(plain, "\n", "\r\n"),
		"CR":                 strings.ReplaceAll(plain, "\n", "\r"),
		"byte-order mark":    "\ufeff" + plain,
		"UTF-16":             utf16Text(plain),
		"comments":           "# primary\n\n" + first + " # since June\n  \n#" + strings.Repeat("x", 40) + "\n\t" + second + "  \n",
		"quotes":             "\"" + first + "\"\n'" + second + "'\n",
		"typographic quotes": "“" + first + "”\n" + second,
		"0x":                 first + "\n0x" + strings.ToUpper(second),
		"hex in groups":      first + "\n66:65:64:63:62:61:39:38 37 36 35 34 33 32 31 30",
		"JSON, as of Serf":   "[\n  \"" + first + "\",\n  \"" + second + "\"\n]\n",
		"JSON in one line":   "[\"" + first + "\",\"" + second + "\"]",
		"JSON with escapes":  `["` + escapes.Replace(first) + `","` + second + `"]`,
		"twice":              plain + plain,
	} {
		path := filepath.Join(t.TempDir(), "keys")
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		ring, err := KeyFile(path)
		require.NoError(t, err, name)
		require.Equal(t, [][]byte{firstKey, secondKey}, ring.GetKeys(), name)
	}
}

// The error of a file that is not usable names the file, the line and the cause, but no part of a
// key.
func TestKeyFileNamesWhatIsWrong(t *testing.T) {
	path := filepath.Join(t.TempDir(), "keys")
	_, err := KeyFile(path)
	require.ErrorIs(t, err, fs.ErrNotExist)
	_, err = KeyFile("")
	require.ErrorIs(t, err, fs.ErrNotExist)
	_, err = KeyFile(filepath.Dir(path))
	require.ErrorContains(t, err, "not a regular file")
	good := hex.EncodeToString(secondKey)
	_, err = KeyFile(good)
	require.EqualError(t, err, errContentAsPath.Error(), "the key stays secret")
	for text, want := range map[string]string{
		"":                             "no key",
		"# nothing\n\n":                "no key",
		good + "\n\n" + good[1:] + "?": "line 3: key of 32 characters",
		good + " " + good[:30]:         "line 1: key size must be 16, 24 or 32 bytes, and these are 31 bytes",
		good + " " + good:              "line 1: there are 2 keys",
		good + ":" + good + "\n":       "line 1: there are 2 keys",
		"# a\n" + strings.Repeat(strings.Repeat(" a5", 16)+"\n", 2): "line 3: this and the line before are one key of 32 bytes or two of 16", // od -An -tx1
		"secret\n":                 "line 1: key of 6 characters",
		strings.Repeat("#", 2<<20): "has more than 1048576 bytes",
	} {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		_, err := KeyFile(path)
		require.ErrorContains(t, err, want)
		require.ErrorContains(t, err, path)
		require.NotContains(t, err.Error(), good[:4])
	}
}

// A key in the wrong format gets an error that names the format and does not reveal the key,
// whether it is in a file, is given to ParseKey, or is given in place of a path.
func TestKeyErrorsNameTheFormat(t *testing.T) {
	path := filepath.Join(t.TempDir(), "keys")
	check := func(text, secret, want string) {
		t.Helper()
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		_, fileErr := KeyFile(path)
		require.ErrorContains(t, fileErr, want, "%q", text)
		_, parseErr := ParseKey(text)
		require.ErrorContains(t, parseErr, want, "%q", text)
		_, pathErr := KeyFile(text)
		require.ErrorIs(t, pathErr, errContentAsPath, "%q", text)
		require.NotContains(t, fmt.Sprint(fileErr, parseErr), secret[:8])
	}
	random := rand.NewChaCha8([32]byte{1})
	for i := range 60 {
		raw := make([]byte, 16+8*(i%3))
		_, _ = random.Read(raw)
		for _, text := range []string{string(raw), string(raw) + "\n", "#" + string(raw[1:])} {
			check(text, string(raw), "raw bytes")
		}
		key := base64.StdEncoding.EncodeToString(raw)
		if i%2 == 0 {
			key = hex.EncodeToString(raw)
		}
		for format, want := range map[string]string{
			"MEMBERLIST_KEY=%s\n":            "NAME=value",
			"export KEY=\"%s\"\r\n":          "NAME=value",
			"encrypt = '%s'":                 "NAME=value",
			"[\n  // primary\n  \"%s\"\n]\n": "comment",
			"[\"%s\"] // since June, 2026":   "comment",
			"[\"%s\",//Old2\n]":              "comment",
			"/* keys */ [\"%s\"]":            "comment",
			"%s // primary":                  "comment",
			"{\n  \"encrypt\": \"%s\"\n}":    "JSON object",
		} {
			check(fmt.Sprintf(format, key), key, want)
		}
	}
	_, err := ParseKey("//" + strings.Repeat("A1", 15))
	require.NoError(t, err, "base64 can begin like a comment")
	for _, text := range []string{utf16Text("secret\n"), "# cl\xe9 principale\nsecret\n"} {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		_, err = KeyFile(path)
		require.ErrorContains(t, err, "key of 6 characters", "text in another encoding is not raw bytes")
	}
}

// A pipe is read once and to its end. If it has too much, none of its keys is used.
func TestKeyFileCanBeAPipe(t *testing.T) {
	if _, err := os.Stat("/dev/fd"); err != nil {
		t.Skip("the system has no names for pipes")
	}
	read := func(text string) (*Keyring, error) {
		r, w, err := os.Pipe()
		require.NoError(t, err)
		defer r.Close()
		go func() {
			defer w.Close()
			_, _ = w.WriteString(text)
		}()
		return KeyFile(fmt.Sprint("/dev/fd/", r.Fd()))
	}
	key := hex.EncodeToString(secondKey) + "\n"
	ring, err := read(key)
	require.NoError(t, err)
	changed, err := ring.reloadFile()
	require.NoError(t, err)
	require.False(t, changed)
	require.Equal(t, [][]byte{secondKey}, ring.GetKeys())
	_, err = read(key + strings.Repeat("#\n", maxKeyFile))
	require.ErrorIs(t, err, ErrTooLarge)
}

// The keys of a running cluster are exchanged by changes of the file alone. A file that is missing
// or wrong changes nothing, and the log says so once.
func TestNodesFollowTheirKeyFile(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "keys")
		write := func(keys ...[]byte) {
			text := ""
			for _, key := range keys {
				text += hex.EncodeToString(key) + "\n"
			}
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
			time.Sleep(time.Minute)
		}
		write(firstKey)
		logs := new(lockedBuffer)
		nodes := newMesh(t).grow(3, func(cfg *Config) {
			ring, err := KeyFile(path)
			require.NoError(t, err)
			cfg.Keyring, cfg.LogOutput = ring, logs
		})
		holds := func(keys ...[]byte) {
			t.Helper()
			for _, m := range nodes {
				require.Equal(t, keys, m.config.Keyring.GetKeys())
			}
			require.True(t, whole(nodes))
		}
		write(firstKey, secondKey)
		holds(firstKey, secondKey)
		told := fmt.Sprintf("[INFO] memberlist: The keys of %s have changed to [%s %s]; the first one encrypts\n",
			path, KeyFingerprint(firstKey), KeyFingerprint(secondKey))
		require.Equal(t, len(nodes), strings.Count(logs.String(), told), logs.String())
		decrypted := nodes[0].KeyringStatus()[0].Packets
		write(secondKey, firstKey)
		holds(secondKey, firstKey)
		require.GreaterOrEqual(t, nodes[0].KeyringStatus()[1].Packets, decrypted, "a key that stays keeps its counts")

		require.NoError(t, os.Remove(path))
		time.Sleep(time.Minute)
		holds(secondKey, firstKey)
		require.Equal(t, len(nodes), strings.Count(logs.String(), "the keys remain as they were"))
		require.NoError(t, os.WriteFile(path, []byte("nonsense"), 0o600))
		time.Sleep(time.Minute)
		holds(secondKey, firstKey)
		require.Equal(t, 2*len(nodes), strings.Count(logs.String(), "the keys remain as they were"))
		write(secondKey)
		holds(secondKey)
		write(secondKey, []byte(hex.EncodeToString(secondKey)))
		require.Equal(t, len(nodes), strings.Count(logs.String(), "is the text of another key"))
	})
}

// RotateKey works with a Keyring that follows a file. Its result remains until the keys in the file
// change, and not only a comment.
func TestRotateKeyWithAKeyFile(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "keys")
		write := func(text string) {
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
			time.Sleep(time.Minute)
		}
		write(hex.EncodeToString(firstKey))
		ring, err := KeyFile(path)
		require.NoError(t, err)
		m := newMesh(t).node("n1", func(cfg *Config) { cfg.Keyring = ring })
		require.NoError(t, m.RotateKey(t.Context(), secondKey, time.Minute))
		write(hex.EncodeToString(firstKey) + " # old")
		require.Equal(t, [][]byte{secondKey}, ring.GetKeys())
		write(hex.EncodeToString(secondKey) + "\n" + hex.EncodeToString(firstKey))
		require.Equal(t, [][]byte{secondKey, firstKey}, ring.GetKeys())

		ring.file.mu.Lock() // as while a disk hangs
		defer ring.file.mu.Unlock()
		require.NoError(t, ring.UseKey(firstKey))
	})
}
