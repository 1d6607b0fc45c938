// Package wiretap decodes packets into their messages, in as much detail as the tests need. It does
// not depend on either library, so it can check both.
package wiretap

import (
	"bytes"
	"compress/lzw"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/memberlist/memberlist/compare/internal/wire"
)

// The message types in packets.
const (
	Ping         byte = 0
	IndirectPing byte = 1
	Ack          byte = 2
	Suspect      byte = 3
	Alive        byte = 4
	Dead         byte = 5
	PushPull     byte = 6
	compound     byte = 7
	User         byte = 8
	compressed   byte = 9
	frame        byte = 10
	Nack         byte = 11
	checksum     byte = 12
	label        byte = 244
)

var errShort = errors.New("wiretap: packet is truncated")

// Packet is a decoded packet.
type Packet struct {
	Label             string
	Encrypted         bool
	EncryptionVersion byte // meaningful only if Encrypted is set
	Checksummed       bool // whether the packet had a checksum
	Compressed        bool
	Messages          [][]byte // each message begins with its type byte
}

// Types returns the types of the messages.
func (p Packet) Types() []byte {
	var types []byte
	for _, m := range p.Messages {
		types = append(types, m[0])
	}
	return types
}

// Decode decodes a packet, trying the keys in order. If there are no keys, the packet must not be
// encrypted.
func Decode(b []byte, keys [][]byte) (Packet, error) {
	var p Packet
	if len(b) > 0 && b[0] == label {
		if len(b) < 2 || len(b) < 2+int(b[1]) {
			return p, errShort
		}
		n := 2 + int(b[1])
		p.Label, b = string(b[2:n]), b[n:]
	}
	if len(keys) > 0 {
		plain, err := decrypt(b, keys, []byte(p.Label))
		if err != nil {
			return p, err
		}
		p.Encrypted, p.EncryptionVersion, b = true, b[0], plain
	}
	if len(b) >= 5 && b[0] == checksum {
		if crc32.ChecksumIEEE(b[5:]) != binary.BigEndian.Uint32(b[1:]) {
			return p, errors.New("wiretap: checksum mismatch")
		}
		p.Checksummed, b = true, b[5:]
	}
	return p, p.unpack(b)
}

// unpack adds a message to p, or the messages inside it if it is compressed or compound.
func (p *Packet) unpack(b []byte) error {
	if len(b) == 0 {
		return errShort
	}
	switch b[0] {
	case compressed:
		p.Compressed = true
		plain, err := inflate(b[1:])
		if err != nil {
			return err
		}
		return p.unpack(plain)
	case compound:
		return p.split(b[1:])
	}
	p.Messages = append(p.Messages, b)
	return nil
}

// split unpacks each part of the body of a compound message.
func (p *Packet) split(b []byte) error {
	if len(b) < 1 || len(b) < 1+2*int(b[0]) {
		return errShort
	}
	lengths, parts := b[1:1+2*int(b[0])], b[1+2*int(b[0]):]
	for ; len(lengths) > 0; lengths = lengths[2:] {
		n := int(binary.BigEndian.Uint16(lengths))
		if n > len(parts) {
			return errShort
		}
		if err := p.unpack(parts[:n]); err != nil {
			return err
		}
		parts = parts[n:]
	}
	return nil
}

// inflate decompresses the body of a compressed message. It accepts only the exact encoding that
// the libraries write.
func inflate(body []byte) ([]byte, error) {
	rest, ok := bytes.CutPrefix(body, []byte("\x82\xa4Algo\x00\xa3Buf"))
	if !ok {
		return nil, errors.New("wiretap: unexpected encoding of a compressed message")
	}
	buf, err := readRaw(rest)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(lzw.NewReader(bytes.NewReader(buf), lzw.LSB, 8))
}

// readRaw reads a raw byte string as defined by the old MessagePack specification.
func readRaw(b []byte) ([]byte, error) {
	head, n := 1, 0
	switch {
	case len(b) > 0 && b[0]&0xe0 == 0xa0:
		n = int(b[0] & 0x1f)
	case len(b) > 2 && b[0] == 0xda:
		head, n = 3, int(binary.BigEndian.Uint16(b[1:]))
	case len(b) > 4 && b[0] == 0xdb:
		head, n = 5, int(binary.BigEndian.Uint32(b[1:]))
	default:
		return nil, fmt.Errorf("wiretap: expected a byte string at % x", b[:min(8, len(b))])
	}
	if len(b) < head+n {
		return nil, errShort
	}
	return b[head : head+n], nil
}

func decrypt(b []byte, keys [][]byte, aad []byte) ([]byte, error) {
	if len(b) < 29 {
		return nil, errShort
	}
	for _, key := range keys {
		plain, err := wire.AEAD(key).Open(nil, b[1:13], b[13:], aad)
		if err != nil {
			continue
		}
		if b[0] == 0 && len(plain) > 0 {
			plain = plain[:len(plain)-int(plain[len(plain)-1])]
		}
		return plain, nil
	}
	return nil, errors.New("wiretap: no key decrypts the packet")
}
