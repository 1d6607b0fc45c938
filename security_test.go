package memberlist

// This file tests the encrypted boxes that protect packets and stream frames. Rule numbers such as
// W5 refer to docs/reference/wire.md.

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Boxes of both versions have the expected length and decrypt with every key size, both into a
// separate buffer and in place (W27).
func TestEncryptionRoundTrip(t *testing.T) {
	for _, version := range []byte{boxPadded, boxUnpadded} {
		for _, keySize := range []int{16, 24, 32} {
			key, err := newAEADKey(testKey('k', keySize))
			require.NoError(t, err)
			for size := range 50 {
				content := testKey('x', size)
				box := encryptBox(t, version, key, content, []byte("label"))
				require.Equal(t, version, box[0])
				requireLen(t, box, boxLen(version, size), "version %d, %d bytes", version, size)
				require.LessOrEqual(t, len(box)-size, boxLen(version, 0))

				plain, used, err := decryptBox([]byte("before"), box, []aeadKey{key}, 0, []byte("label"))
				require.NoError(t, err)
				require.Zero(t, used)
				require.Equal(t, "before"+string(content), string(plain))

				inPlace, _, err := decryptBox(box[1:1], box, []aeadKey{key}, 0, []byte("label"))
				require.NoError(t, err)
				require.Equal(t, content, append([]byte{}, inPlace...))
			}
		}
	}
	require.Equal(t, 45, boxLen(boxPadded, 0))
	require.Equal(t, 29, boxLen(boxUnpadded, 0))
}

// Only protocol version 1 writes padded boxes, and an unknown box version is rejected (W28).
func TestEncryptionVersionFollowsProtocolVersion(t *testing.T) {
	for protocol := uint8(1); protocol <= 5; protocol++ {
		want := byte(boxUnpadded)
		if protocol == 1 {
			want = boxPadded
		}
		require.Equal(t, want, boxVersion(protocol))
	}
	key := testRing(t, "a").load()
	box := encryptBox(t, boxUnpadded, key[0], []byte("content"), nil)
	box[0] = 2
	_, _, err := decryptBox(nil, box, key, 0, nil)
	require.ErrorIs(t, err, ErrDecrypt)
}

// Every box gets a fresh nonce (W30).
func TestEncryptionNoncesAreUnique(t *testing.T) {
	key := testRing(t, "a").load()[0]
	seen := make(map[string]bool)
	for range 100 {
		box := encryptBox(t, boxUnpadded, key, nil, nil)
		seen[string(box[1:1+nonceLen])] = true
	}
	requireLen(t, seen, 100)
}

// Decryption tries every key in the keyring, whichever key the hint suggests (W31).
func TestEncryptionAnyKeyInKeyringDecrypts(t *testing.T) {
	ring := testRing(t, "abc").load()
	for i, key := range ring {
		box := encryptBox(t, boxUnpadded, key, []byte("content"), nil)
		for hint := range 5 {
			plain, used, err := decryptBox(nil, box, ring, hint, nil)
			require.NoError(t, err)
			require.Equal(t, "content", string(plain))
			require.Equal(t, i, used)
		}
		others := slices.Concat(ring[:i], ring[i+1:])
		_, _, err := decryptBox(nil, box, others, 0, nil)
		require.ErrorIs(t, err, ErrDecrypt)
		_, _, err = decryptBox(nil, box, nil, 0, nil)
		require.ErrorIs(t, err, ErrDecrypt)
	}
}

// Decryption fails if the AAD or any byte after the version has been modified (W29).
func TestEncryptionAuthenticatesAllButVersionByte(t *testing.T) {
	ring := testRing(t, "a").load()
	box := encryptBox(t, boxUnpadded, ring[0], []byte("content"), []byte("label"))
	for i := 1; i < len(box); i++ {
		box[i] ^= 1
		_, _, err := decryptBox(nil, box, ring, 0, []byte("label"))
		require.ErrorIs(t, err, ErrDecrypt, "byte %d", i)
		box[i] ^= 1
	}
	_, _, err := decryptBox(nil, box, ring, 0, []byte("lable"))
	require.ErrorIs(t, err, ErrDecrypt)
}

// A box that is shorter than the minimum for its version is rejected (W35).
func TestEncryptionRejectsShortPayloads(t *testing.T) {
	ring := testRing(t, "a").load()
	for version, minLen := range map[byte]int{boxPadded: 45, boxUnpadded: 29} {
		box := make([]byte, minLen)
		box[0] = version
		for size := range minLen {
			_, _, err := decryptBox(nil, box[:size], ring, 0, nil)
			require.ErrorIs(t, err, ErrDecrypt)
			if size > 0 {
				require.EqualError(t, err, fmt.Sprintf("payload is too small to decrypt: %d bytes, at least %d", size, minLen))
			}
		}
	}
}

// The version byte cannot be trusted, so a box that claims to be padded but has invalid padding
// counts as undecryptable (W84).
func TestEncryptionRejectsInvalidPadding(t *testing.T) {
	ring := testRing(t, "a").load()
	for name, content := range map[string]string{
		"none":              "",
		"zero":              "0123456789abcde\x00",
		"more than a block": "0123456789abcde\x11",
		"ends in a letter":  "\x00 user message, user messager",
		"not all equal":     "0123456789abc\x02\x03\x03",
	} {
		t.Run(name, func(t *testing.T) {
			box := encryptBox(t, boxUnpadded, ring[0], []byte(content), nil)
			box[0] = boxPadded
			_, _, err := decryptBox(nil, box, ring, 0, nil)
			require.ErrorIs(t, err, ErrDecrypt)
		})
	}
}

// If an attacker changes the version byte of a box from 1 to 0, the receiver takes the last byte of
// the content for padding. Only one such box in sixteen has a valid length for a padded box (W84).
func TestEncryptionForgedVersionNeedsPaddedLength(t *testing.T) {
	ring := testRing(t, "a").load()
	for size := 1; size <= 64; size++ {
		content := append(make([]byte, size-1), 1)
		box := encryptBox(t, boxUnpadded, ring[0], content, nil)
		box[0] = boxPadded
		plain, _, err := decryptBox(nil, box, ring, 0, nil)
		if size%paddingBlock == 0 {
			require.NoError(t, err)
			requireLen(t, plain, size-1, "the box is indistinguishable from a padded one")
			continue
		}
		require.ErrorIs(t, err, ErrDecrypt, "%d bytes", size)
	}
}

// A node rejects version 0 boxes in packets and on streams, whether they are genuine or have a
// forged version byte. Only a node with protocol version 1 accepts both versions (W86).
func TestEncryptionVersionZeroNeedsProtocolVersionOne(t *testing.T) {
	// The message fills one block and ends in valid padding, so its version 1 box also decrypts if
	// it is relabeled as version 0.
	msg := userPacket(strings.Repeat("x", paddingBlock-2) + "\x01")
	for protocol := uint8(ProtocolVersionMin); protocol <= ProtocolVersionMax; protocol++ {
		acceptsV0 := protocol == 1
		for _, box := range []struct{ written, claimed uint8 }{{0, 0}, {1, 1}, {1, 0}} {
			cfg := &Config{
				Keyring: testRing(t, "a"), ProtocolVersion: protocol,
				GossipVerifyIncoming: true, GossipVerifyOutgoing: true,
			}
			writer := *cfg
			writer.ProtocolVersion = 1 + box.written
			packet := newFramer(&writer).appendPacket(nil, msg, false)
			require.Equal(t, box.written, packet[0])
			packet[0] = box.claimed
			_, err := newPacketReader(newFramer(cfg)).read(packet)
			requireDecrypted(t, err, acceptsV0 || box.claimed == 1)

			const versionOffset = 5 // after the frame's type and length
			frame := encodeStream(t, &writer, msg)
			require.Equal(t, box.written, frame[versionOffset])
			frame[versionOffset] = box.claimed
			_, kind, err := newFramer(cfg).openInbound(&memoryConn{unread: frame})
			requireDecrypted(t, err, acceptsV0 || box.claimed == 1)
			require.Equal(t, err == nil, kind == userMsg)
			require.Equal(t, err != nil, getsErrorResponse(err), "the sender gets an error response")
		}
	}
}

// requireDecrypted checks that err is nil if decrypted is true, and otherwise that it is the error
// for a rejected version 0 box.
func requireDecrypted(t *testing.T, err error, decrypted bool) {
	t.Helper()
	if decrypted {
		require.NoError(t, err)
		return
	}
	require.ErrorIs(t, err, ErrDecrypt)
	require.ErrorContains(t, err, "encryption version 0 is rejected")
}

func TestEncryptionDoesNotAllocate(t *testing.T) {
	keys := testRing(t, "abc").load()
	buf := make([]byte, 0, 2000)
	plain := make([]byte, 0, 2000)
	content := make([]byte, 1400)
	label := []byte("label")
	w := newFramer(&Config{ProtocolVersion: 1})
	require.Zero(t, testing.AllocsPerRun(50, func() {
		box := encryptInPlace(append(append(buf, boxPadded), content...), 0, keys[2], label)
		if _, _, err := w.decryptInto(plain, box, keys, 0, label); err != nil {
			t.Error(err)
		}
	}))
}

// Only boxes that were encrypted with a known key can be decrypted. The version byte is not
// authenticated (W84), so changing it can add or remove valid padding, but has no other effect.
func FuzzDecryptBox(f *testing.F) {
	keys := testRing(f, "ab").load()
	good := encryptBox(f, boxUnpadded, keys[1], []byte("a user message"), []byte("label"))
	padded := encryptBox(f, boxPadded, keys[0], []byte("a user message"), []byte("label"))
	f.Add(good, []byte("label"), []byte("content"))
	f.Add(padded, []byte("label"), []byte("content\x02\x02"))
	f.Add(good[:20], []byte{}, []byte("0123456789abcdef\x10"))
	f.Fuzz(func(t *testing.T, box, aad, content []byte) {
		if plain, _, err := decryptBox(nil, bytes.Clone(box), keys, 1, aad); err == nil {
			if box[0] == boxUnpadded {
				plain = bytes.TrimSuffix(plain, []byte("\x02\x02"))
			}
			require.Equal(t, "a user message", string(plain))
		} else {
			require.ErrorIs(t, err, ErrDecrypt)
		}

		forged := encryptBox(t, boxUnpadded, keys[0], content, aad)
		forged[0] = boxPadded
		if plain, _, err := decryptBox(nil, forged, keys, 0, aad); err == nil {
			padding := content[len(plain):]
			require.True(t, bytes.HasPrefix(content, plain))
			require.Equal(t, bytes.Repeat([]byte{byte(len(padding))}, len(padding)), padding)
		}
	})
}
