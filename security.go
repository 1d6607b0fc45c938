package memberlist

import "bytes"

// A box (W27) has this form:
//
//	version (1 byte) | nonce (12) | ciphertext | tag (16)
//
// The plain text of version 0 is padded to a multiple of 16 bytes.
const (
	boxPadded    = 0 // version of boxes with padding
	boxUnpadded  = 1 // version of boxes without
	nonceLen     = 12
	tagLen       = 16
	boxOverhead  = 1 + nonceLen + tagLen
	paddingBlock = 16
)

// boxVersion returns the box version that a node of the given protocol version writes (W28).
func boxVersion(protocol uint8) byte {
	if protocol == 1 {
		return boxPadded
	}
	return boxUnpadded
}

// boxLen returns the length of a box with n bytes of plain text (W27, W36).
func boxLen(version byte, n int) int {
	if version == boxPadded {
		n += paddingBlock - n%paddingBlock
	}
	return boxOverhead + n
}

// encryptInPlace encrypts the box that begins at start with its version and the plain text, in place, and
// authenticates the additional data with it (W29). Each box gets a new random nonce (W30). If dst
// has room for the nonce, the padding and the tag, encryptInPlace allocates nothing.
func encryptInPlace(dst []byte, start int, key aeadKey, aad []byte) []byte {
	text := start + 1
	if dst[start] == boxPadded {
		padding := paddingBlock - (len(dst)-text)%paddingBlock
		for range padding {
			dst = append(dst, byte(padding))
		}
	}
	return key.aead.Seal(dst[:text], nil, dst[text:], aad)
}

// decryptInto decrypts a box and appends its content to dst. dst must not overlap the box, unless
// dst ends right behind the version and there is only one key. openBox tries all keys (W31),
// beginning at index hint, since most input is encrypted with the same key as before. The order does
// not change the result, since at most one key opens a box. used is the index of that key.
func (f *framer) decryptInto(dst, box []byte, keys []aeadKey, hint int, aad []byte) (plain []byte, keyIndex int, err error) {
	if err := checkBox(box, f.cfg.MinEncryptionVersion); err != nil {
		return nil, 0, err
	}
	for i := range keys {
		keyIndex = (hint + i) % len(keys)
		if plain, ok := keys[keyIndex].decrypt(dst, box, aad); ok {
			return plain, keyIndex, nil
		}
	}
	return nil, 0, ErrDecrypt
}

// checkBox returns an error if box cannot be a box (W28, W35), or has a version below lowest (W86). If somebody labels
// a box of version 1 as version 0, the last bytes of its content can look like padding and be removed (W84). Because of
// this check, that is possible for only one length in sixteen.
func checkBox(box []byte, minVersion uint8) error {
	switch {
	case len(box) == 0:
		return newKindError(ErrDecrypt, "cannot decrypt an empty message")
	case box[0] < minVersion:
		return newKindError(ErrDecrypt, "encryption version %d is refused, %d is the lowest accepted", box[0], minVersion)
	case box[0] > boxUnpadded:
		return newKindError(ErrDecrypt, "unsupported encryption version %d", box[0])
	case len(box) < boxLen(box[0], 0):
		return newKindError(ErrDecrypt, "payload is too small to decrypt: %d", len(box))
	case box[0] == boxPadded && (len(box)-boxOverhead)%paddingBlock != 0:
		return newKindError(ErrDecrypt, "payload of %d bytes is not padded as encryption version %d is", len(box), boxPadded)
	}
	return nil
}

// decrypt decrypts a box that checkBox accepts, and appends its content to dst. The version byte of a box is not
// authenticated, so anybody can label a box of version 1 as version 0. So even after a box was decrypted, its padding
// may be invalid (W84).
func (k *aeadKey) decrypt(dst, box, aad []byte) (plain []byte, ok bool) {
	plain, err := k.aead.Open(dst, nil, box[1:], aad)
	if err != nil || box[0] == boxUnpadded {
		return plain, err == nil
	}
	last := plain[len(plain)-1:] // each byte of the padding has its length
	padding := int(last[0])
	end := len(plain) - padding
	if padding < 1 || padding > paddingBlock || bytes.Count(plain[end:], last) != padding {
		return nil, false
	}
	return plain[:end], true
}
