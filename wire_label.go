package memberlist

// This file adds and removes the label header. A label keeps clusters apart: every packet and
// stream that a node originates starts with it (W38 in docs/reference/wire.md).

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
)

// LabelMaxSize is the maximum length of a label in bytes.
const LabelMaxSize = 255

// labelPrefixLen is the length of the part of a label header that precedes the label: the type byte
// and the length byte.
const labelPrefixLen = 2

var (
	errLabelEmpty           = newKindError(ErrMalformed, "label header cannot be empty when present")
	errLabelPacketTruncated = newKindError(ErrMalformed, "cannot decode label; packet has been truncated")
	errLabelStreamTruncated = newKindError(ErrMalformed, "cannot decode label; stream has been truncated")
)

// errLabelTooLong returns the error for a label that exceeds LabelMaxSize.
func errLabelTooLong(label string) error {
	return newKindError(ErrTooLarge, "label %q is too long: %d bytes, at most %d", label, len(label), LabelMaxSize)
}

// AddLabelHeaderToPacket returns a new packet that consists of a label header followed by buf. If
// the label is empty, it returns buf itself. If the label is longer than [LabelMaxSize] bytes, the
// error matches [ErrTooLarge].
//
// The four label functions exist for compatibility with hashicorp/memberlist.
func AddLabelHeaderToPacket(buf []byte, label string) ([]byte, error) {
	if label == "" {
		return buf, nil
	}
	if len(label) > LabelMaxSize {
		return nil, errLabelTooLong(label)
	}
	packet := append([]byte{byte(labelMsg), byte(len(label))}, label...) // W38
	return append(packet, buf...), nil
}

// RemoveLabelHeaderFromPacket splits a packet into its label and the remaining bytes, which are a
// subslice of buf. If the packet does not have a label header, it returns buf and an empty label.
// If the header is truncated or empty, the error matches [ErrMalformed].
func RemoveLabelHeaderFromPacket(buf []byte) (newBuf []byte, label string, err error) {
	rest, found, err := splitLabel(buf)
	return rest, string(found), err
}

// splitLabel is like RemoveLabelHeaderFromPacket, but does not copy the label. The label is nil if
// there is no header (W40).
func splitLabel(buf []byte) (rest, label []byte, err error) {
	if len(buf) == 0 || messageType(buf[0]) != labelMsg {
		return buf, nil, nil
	}
	if len(buf) < labelPrefixLen || len(buf) < labelPrefixLen+int(buf[1]) {
		return nil, nil, errLabelPacketTruncated
	}
	if buf[1] == 0 {
		return nil, nil, errLabelEmpty
	}
	end := labelPrefixLen + int(buf[1])
	return buf[end:], buf[labelPrefixLen:end], nil
}

// checkLabel returns an error unless the label of a packet or stream matches the configured label
// (W40, W41). label is nil if there was no header. With SkipInboundLabelCheck, every label is
// accepted, so that a cluster can change its label in stages (W42).
//
// what is "packet" or "stream". The error text is the same as in v0.7.0.
func checkLabel(cfg *Config, label []byte, what string) error {
	if cfg.SkipInboundLabelCheck || string(label) == cfg.Label {
		return nil
	}
	return newKindError(ErrLabelMismatch, "discarding %s with unacceptable label %q", what, label)
}

// AddLabelHeaderToStream writes a label header to conn. It does not write anything if the label is
// empty. If the label is longer than [LabelMaxSize] bytes, the error matches [ErrTooLarge]; any
// other error comes from conn.
func AddLabelHeaderToStream(conn net.Conn, label string) error {
	header, err := AddLabelHeaderToPacket(nil, label)
	if len(header) > 0 {
		_, err = conn.Write(header)
	}
	return err
}

// RemoveLabelHeaderFromStream reads the label header, if any, at the start of a stream and returns
// the label. It waits for the first byte until the deadline of conn. Use the returned connection in
// place of conn, because it replays the bytes that were read ahead. If the stream ends before its
// first byte, the label is empty and conn itself is returned.
//
// If the header is truncated or empty, the error matches [ErrMalformed]; any other error comes from
// conn. After an error, the caller must close conn.
func RemoveLabelHeaderFromStream(conn net.Conn) (net.Conn, string, error) {
	buffered := bufio.NewReader(conn)
	label, err := readLabel(buffered)
	switch {
	case errors.Is(err, io.EOF):
		return conn, "", nil
	case err != nil:
		return nil, "", err
	}
	return &replayedConn{conn, buffered}, string(label), nil
}

// peeker is a reader that can look ahead. Peek returns an error if fewer than n bytes are
// available. The bytes that it returns are valid until the next call, and only Discard consumes
// them.
type peeker interface {
	Peek(n int) ([]byte, error)
	Discard(n int) (int, error)
}

// readLabel consumes the label header at the start of a stream and returns the label, or nil if
// there is no header (W41). The error is io.EOF only if the stream ends before its first byte.
func readLabel(r peeker) (label []byte, err error) {
	first, err := r.Peek(1)
	if err != nil || messageType(first[0]) != labelMsg {
		return nil, err
	}
	header, err := r.Peek(labelPrefixLen)
	if err == nil {
		header, err = r.Peek(labelPrefixLen + int(header[1]))
	}
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return nil, errLabelStreamTruncated
	case err != nil:
		return nil, fmt.Errorf("cannot decode label: %w", err)
	}
	if _, label, err = splitLabel(header); err != nil {
		return nil, err
	}
	label = bytes.Clone(label)
	_, err = r.Discard(len(header))
	return label, err
}

// replayedConn is a connection whose first bytes have already been read. Its Read method returns
// those bytes again before it continues with the connection.
type replayedConn struct {
	net.Conn
	reader io.Reader
}

func (c *replayedConn) Read(b []byte) (int, error) { return c.reader.Read(b) }

// CloseWrite half-closes the connection, as HTTP servers do after an error.
func (c *replayedConn) CloseWrite() error {
	if halfCloser, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return halfCloser.CloseWrite()
	}
	return errors.ErrUnsupported
}

// withLabel returns a copy of the framer with a different label, which may be empty.
func (f *framer) withLabel(label []byte) *framer {
	other := *f
	// The length of the label has already been checked.
	other.labelHeader, _ = AddLabelHeaderToPacket(nil, string(label))
	return &other
}

// labelBytes returns the label without the header's prefix. These are the bytes that encryption
// authenticates (W29).
func (f *framer) labelBytes() []byte { return f.labelHeader[min(labelPrefixLen, len(f.labelHeader)):] }
