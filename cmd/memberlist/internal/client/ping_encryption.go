package client

// This file encrypts a ping that travels on a stream, and decrypts the response. The library does
// not export a way to send such a ping.

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"io"
	"slices"

	"github.com/memberlist/memberlist"
)

const (
	// frameHeaderLen is the length of the type and the size that begin an encrypted frame (W36).
	frameHeaderLen = 5
	// unpaddedVersion is the encryption version of a box without padding (W27).
	unpaddedVersion = 1
)

// newAEAD returns the cipher for a key. Its ciphertext begins with the nonce, as in a box (W27).
func newAEAD(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// sealFrame returns a message as an encrypted frame (W36), which also authenticates the label (W29).
func sealFrame(message, key []byte, label string) ([]byte, error) {
	aead, err := newAEAD(key)
	if err != nil {
		return nil, err
	}
	header := binary.BigEndian.AppendUint32([]byte{encryptedType}, uint32(1+len(message)+aead.Overhead()))
	sealed := aead.Seal(nil, nil, message, slices.Concat(header, []byte(label)))
	return slices.Concat(header, []byte{unpaddedVersion}, sealed), nil
}

// readFrame reads an encrypted frame (W36) of up to maxAckSize bytes, and decrypts it with any of
// the keys (W31). It does not remove the padding of encryption version 0.
func readFrame(r io.Reader, keys [][]byte, label string) ([]byte, error) {
	header := make([]byte, frameHeaderLen)
	if _, err := io.ReadFull(r, header); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(header[1:])
	switch {
	case header[0] != encryptedType:
		return nil, memberlist.ErrNotEncrypted
	case size == 0 || size > maxAckSize:
		return nil, memberlist.ErrMalformed
	}
	box := make([]byte, size)
	if _, err := io.ReadFull(r, box); err != nil {
		return nil, err
	}
	for _, key := range keys {
		aead, err := newAEAD(key)
		if err != nil {
			return nil, err
		}
		if message, err := aead.Open(nil, nil, box[1:], slices.Concat(header, []byte(label))); err == nil {
			return message, nil
		}
	}
	return nil, memberlist.ErrDecrypt
}
