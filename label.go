package memberlist

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
)

// A label separates clusters: everything that a node sends begins with it (W38).

// LabelMaxSize is the maximum length of a label in bytes.
const LabelMaxSize = 255

// labelHeadLen is the length of a label header without the label: the type byte and the length.
const labelHeadLen = 2

var (
	errLabelEmpty           = newKindError(ErrMalformed, "label header cannot be empty when present")
	errLabelPacketTruncated = newKindError(ErrMalformed, "cannot decode label; packet has been truncated")
	errLabelStreamTruncated = newKindError(ErrMalformed, "cannot decode label; stream has been truncated")
)

// AddLabelHeaderToPacket returns a new packet that starts with the label, or buf itself if the label is empty. A label
// of more than LabelMaxSize bytes is an error ([ErrTooLarge]). Programs seldom need it; it exists for compatibility.
func AddLabelHeaderToPacket(buf []byte, label string) ([]byte, error) {
	if label == "" {
		return buf, nil
	}
	if len(label) > LabelMaxSize {
		return nil, newKindError(ErrTooLarge, "label %q is too long", label)
	}
	packet := append([]byte{byte(labelMsg), byte(len(label))}, label...) // W38
	return append(packet, buf...), nil
}

// AddLabelHeaderToStream writes the label to a connection, or nothing if the label is empty. A label of more than
// LabelMaxSize bytes is an error ([ErrTooLarge]); other errors are those of the connection. It exists for
// compatibility.
func AddLabelHeaderToStream(conn net.Conn, label string) error {
	header, err := AddLabelHeaderToPacket(nil, label)
	if len(header) > 0 {
		_, err = conn.Write(header)
	}
	return err
}

// RemoveLabelHeaderFromPacket returns the label of a packet and the rest, which is a part of buf. Without a label it
// returns buf and an empty label. A label header that is truncated or empty is an error ([ErrMalformed]). It exists for
// compatibility.
func RemoveLabelHeaderFromPacket(buf []byte) (newBuf []byte, label string, err error) {
	rest, found, err := splitLabel(buf)
	return rest, string(found), err
}

// RemoveLabelHeaderFromStream reads the label at the beginning of a stream. It waits for the first byte until the
// deadline of conn. Use the returned connection instead of conn: it first returns the bytes that were read ahead. A
// stream that ends before the first byte has no label, and conn itself is returned. A label header that is truncated or
// empty is an error ([ErrMalformed]); other errors are those of conn. After an error the caller closes conn. It exists
// for compatibility.
func RemoveLabelHeaderFromStream(conn net.Conn) (net.Conn, string, error) {
	ahead := bufio.NewReader(conn)
	label, err := readLabel(ahead)
	switch {
	case errors.Is(err, io.EOF):
		return conn, "", nil
	case err != nil:
		return nil, "", err
	}
	return &replayedConn{conn, ahead}, string(label), nil
}

// splitLabel is RemoveLabelHeaderFromPacket, but does not copy the label. Without a header the label is nil (W40).
func splitLabel(buf []byte) (rest, label []byte, err error) {
	if len(buf) == 0 || messageType(buf[0]) != labelMsg {
		return buf, nil, nil
	}
	if len(buf) < labelHeadLen || len(buf) < labelHeadLen+int(buf[1]) {
		return nil, nil, errLabelPacketTruncated
	}
	if buf[1] == 0 {
		return nil, nil, errLabelEmpty
	}
	end := labelHeadLen + int(buf[1])
	return buf[end:], buf[labelHeadLen:end], nil
}

// peeker is a reader that can look ahead. The bytes that Peek returns are valid until the next call, and only Discard
// removes them. Peek returns an error if there are fewer bytes.
type peeker interface {
	Peek(n int) ([]byte, error)
	Discard(n int) (int, error)
}

// readLabel removes the label header from the beginning of a stream. Without a header the label is nil (W41). The error
// is io.EOF only if the stream ends before its first byte.
func readLabel(r peeker) (label []byte, err error) {
	first, err := r.Peek(1)
	if err != nil || messageType(first[0]) != labelMsg {
		return nil, err
	}
	header, err := r.Peek(labelHeadLen)
	if err == nil {
		header, err = r.Peek(labelHeadLen + int(header[1]))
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

// checkLabel checks the label of a packet or stream. It is nil if there was no header (W40, W41). With
// SkipInboundLabelCheck every label is accepted, so that it can be changed step by step (W42).
//
// what is "packet" or "stream". The text of the error is that of v0.7.0.
func checkLabel(cfg *Config, label []byte, what string) error {
	if cfg.SkipInboundLabelCheck || string(label) == cfg.Label {
		return nil
	}
	return newKindError(ErrLabelMismatch, "discarding %s with unacceptable label %q", what, label)
}
