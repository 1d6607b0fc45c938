package memberlist

// This file tests the Keyring under load, and the recognition of weak or mistaken keys. The basic
// operations are tested in test/keyring_test.go.

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"log"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// An existing cluster may use words, a path or the encoded form of a key as its key. All of these
// keep working, but Create warns about them.
func TestParseKeyAcceptsWeakKeysWithWarning(t *testing.T) {
	inBubble(t, func(t *testing.T) { // in real time, a busy process may write the log late
		const guess, twice = "it is easy to guess", "as if encoded twice"
		key := bytes.Repeat([]byte{0xfb, 0xff, 0x3e}, 11)
		encoded := base64.StdEncoding.EncodeToString(key[:16])
		for text, want := range map[string]string{
			"passwordpasswordpasswordpassword":                   guess,
			"correcthorsebatterystapleforever":                   guess,
			"/etc/gossip/cluster/keys/current":                   guess,
			"/var/lib/company/service/secrets/gossipkeys":        guess,
			base64.StdEncoding.EncodeToString([]byte(encoded)):   twice,
			hex.EncodeToString([]byte(strings.Repeat("0a", 16))): twice,
			encoded: "",
		} {
			key, err := ParseKey(text)
			require.NoError(t, err, text)
			var out bytes.Buffer
			cfg := Config{SecretKey: key, GossipVerifyIncoming: true, GossipVerifyOutgoing: true, ProbeInterval: time.Second}
			require.NoError(t, cfg.normalize())
			cfg.warnInsecureSettings(newLogger(&Config{Logger: log.New(&out, "", 0)}))
			require.Contains(t, out.String(), want, text)
			require.Equal(t, want != "", out.Len() > 0, out.String())
		}
		_, err := ParseKey(base64.StdEncoding.EncodeToString([]byte(base64.StdEncoding.EncodeToString(key[:32]))))
		require.ErrorContains(t, err, "encoded twice: decode it from base64 once")
	})
}

// A path or passphrase that does not have a valid key length is rejected, even if it is valid
// base64.
func TestParseKeyRejectsPathsAndPassphrases(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		"/run/secrets/gossipkey",
		"/run/secrets/gossip.key",
		"/etc/gossip/cluster01/keys/currently",
		`C:\secrets\gossip.txt`,
	} {
		key, err := ParseKey(text)
		require.Nil(t, key, text)
		require.ErrorContains(t, err, "give the key itself, not a passphrase or a file path")
	}
	// These keys have just enough capital letters and digits to count as random.
	for _, text := range []string{"qzvkxwjhmtrbnplfdgcsyQ", "/zvkxwjhm7rbnplFdgcsyQ"} {
		key, err := ParseKey(text)
		require.NoError(t, err)
		require.Empty(t, keyWarning(key), text)
	}
	random := rand.NewChaCha8([32]byte{}) // fixed seed, so the keys are reproducible
	for range numRuns(2000, 10_000) {
		for _, size := range []int{16, 24, 32} {
			key := make([]byte, size)
			_, _ = random.Read(key)
			parsed, err := ParseKey(base64.StdEncoding.EncodeToString(key))
			if warning := keyWarning(key); err != nil || !bytes.Equal(key, parsed) || warning != "" {
				t.Fatalf("key %x: got %x, error %v, warning %q", key, parsed, err, warning)
			}
		}
	}
}

// Adding a key costs at most one pass over the existing keys.
func TestKeyringAddKeyScalesToManyKeys(t *testing.T) {
	var ring Keyring
	keys := make([][]byte, numRuns(1000, 3000))
	for i := range keys {
		keys[i] = fmt.Appendf(nil, "%016d", i)
		require.NoError(t, ring.AddKey(keys[i]))
	}
	require.Equal(t, keys, ring.GetKeys())
	allocated := testing.AllocsPerRun(10, func() {
		require.NoError(t, ring.AddKey(fmt.Appendf(nil, "%016d", len(ring.load()))))
	})
	require.Less(t, allocated, 100.0, "AddKey must not allocate per existing key")
}

func TestKeyringZeroValueIsEmpty(t *testing.T) {
	var ring Keyring
	require.NoError(t, ring.RemoveKey(testKey('a', 16)))
	require.Error(t, ring.UseKey(testKey('a', 16)))
	require.Empty(t, ring.GetKeys())
	var none *Keyring
	require.Empty(t, none.load())
}

// Encryption and decryption continue while the keys change. Every box can be decrypted as long as
// its key is in the keyring.
func TestKeyringIsSafeForConcurrentUse(t *testing.T) {
	ring := testRing(t, "ab")
	var wg sync.WaitGroup
	for i := range 4 {
		wg.Go(func() {
			for n := range 200 {
				switch i {
				case 0:
					_ = ring.AddKey(testKey(byte('c'+n%5), 16))
				case 1:
					_ = ring.RemoveKey(testKey(byte('c'+n%5), 16))
				case 2:
					_ = ring.UseKey(testKey(byte('a'+n%2), 16))
				default:
					key := ring.load()[0]
					box := encryptBox(t, boxUnpadded, key, []byte("content"), nil)
					if keyLetters(ring)[0] > 'b' {
						t.Error("the primary key was never passed to UseKey")
					}
					_, _, err := decryptBox(nil, box, []aeadKey{key}, 0, nil)
					if err != nil {
						t.Error(err)
					}
				}
			}
		})
	}
	wg.Wait()
}

func FuzzUnescapeJSON(f *testing.F) {
	for _, text := range []string{"", `a\/b\u002B\u003d`, `\\u002b`, `\\\/`, `\"\b\f\n\r\t`, `\u0000\u00e9`, `\ud800`, `\x41`, `\`} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got := unescapeJSON(text)
		var want string
		isValid := json.Unmarshal([]byte(`"`+text+`"`), &want) == nil
		// encoding/json joins or replaces surrogates, and replaces invalid UTF-8.
		if isValid && !strings.ContainsFunc(want, func(r rune) bool { return r >= utf8.RuneError }) {
			require.Equal(t, want, got)
		}
	})
}

func TestParseKeyDoesNotUnescapeWindowsPath(t *testing.T) {
	_, err := ParseKey(`C:\temp\key`)
	require.ErrorContains(t, err, "key of 11 characters is neither hex nor base64 of random bytes: give")
}
