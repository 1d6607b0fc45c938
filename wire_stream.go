package memberlist

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/bits"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
	"unsafe"
)

// Limits of what is accepted on a stream (W62). Negative lengths are refused as well. The memory and the number of all
// streams together are limited in stream_quota.go.
const (
	maxFrameLen    = 20 << 20 // length of an encrypted frame
	maxUserState   = 20 << 20
	maxUserMessage = 20 << 20
	maxStateNodes  = 1 << 20
)

// The wire format sets no limits for these values. Without limits, a peer could make a node collect bytes until the
// deadline of the stream.
const (
	maxStreamValue     = 1 << 20   // one MessagePack map
	maxCompressedValue = 64 << 20  // the map around compressed data: at most 60 MiB for maxDecompressedLen
	maxNodeStatesLen   = 128 << 20 // all nodes of a push/pull
)

// frameHeaderLen is the length of the head of a frame: the type byte and the length of the box (W36). maxFrameOverhead is by how
// much a frame can be longer than its message.
const (
	frameHeaderLen   = 5
	maxFrameOverhead = frameHeaderLen + boxOverhead + paddingBlock + maxCompressedHeaderLen
)

// writeTo writes msg to the connection of the stream, compressed and sealed as configured (W44). sent is what was
// written of the message, without the label.
func (s *streamCodec) writeTo(conn io.Writer, msg []byte) (sent int, err error) {
	var label []byte
	if s.needsLabel {
		label, s.needsLabel = s.framer.labelHeader, false
	}
	f, keys := s.framer, s.framer.encryptionKeys()
	if len(label) == 0 && len(keys) == 0 && !f.cfg.EnableCompression {
		return s.writeAll(conn, msg)
	}
	framed, err := s.grow(label, len(label)+maxFrameOverhead+len(msg))
	if err != nil {
		return 0, err
	}
	if len(keys) == 0 {
		framed = f.appendStreamContent(framed, msg)
	} else if framed, err = f.appendFrame(framed, msg, keys[0]); err != nil {
		return 0, err
	}
	sent, err = s.writeAll(conn, framed)
	return max(sent-len(label), 0), err
}

// errResetEarly means that a stream was opened, but reset before the other side said anything. The proxies of a service
// mesh do that if there is no node behind them, and so does a node that has no room for the stream. A node with another
// label ends the stream.
var errResetEarly = errors.New("the connection was reset before an answer")

// awaitResponse waits for the first byte from addr. The error is an UnreachableError if the stream was reset. The system
// tells that once: when writing or when reading.
func (s *streamCodec) awaitResponse(addr string) error {
	_, err := s.Peek(1)
	if closedByPeer(err) && (isConnReset(err) || isConnReset(s.writeErr)) {
		return &UnreachableError{Addr: addr, Err: fmt.Errorf("%w: %w", errResetEarly, cmp.Or(s.writeErr, err))}
	}
	return err
}

// closedByPeer reports whether a stream failed because the other side closed it.
func closedByPeer(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrClosedPipe) || isConnReset(err)
}

// writeAll writes b. The streams of other transports may write less without an error.
func (s *streamCodec) writeAll(conn io.Writer, b []byte) (sent int, err error) {
	sent, err = conn.Write(b)
	if err == nil && sent < len(b) {
		err = io.ErrShortWrite
	}
	s.writeErr = err
	return sent, err
}

// appendStreamContent appends msg, compressed if so configured and if that is shorter. Nodes of v0.7.0 send the
// compressed form even if it is longer, and accept both (W20, W21). A message that is longer than they accept after
// decompression is sent uncompressed.
func (f *framer) appendStreamContent(dst, msg []byte) []byte {
	if a := f.cfg.CompressionAlgorithm; f.cfg.EnableCompression && len(msg) <= maxDecompressedLen && a.isWorthCompressing(msg) {
		if packed, shorter := a.appendCompressed(dst, msg); shorter {
			return packed
		}
	}
	return append(dst, msg...)
}

// appendFrame appends msg in an encrypted frame (W36). The head of the frame is authenticated together with the
// message, so the length must be known before encryption. A frame that is too long for every node is an error (W62).
func (f *framer) appendFrame(dst, msg []byte, key aeadKey) ([]byte, error) {
	version := boxVersion(f.cfg.ProtocolVersion)
	head := len(dst)
	dst = append(dst, byte(encryptMsg), 0, 0, 0, 0)
	box := len(dst)
	dst = append(dst, version)
	dst = f.appendStreamContent(dst, msg)
	n := boxLen(version, len(dst)-box-1)
	if n > f.maxFrameLen {
		return nil, newKindError(ErrTooLarge, "message of %d bytes takes an encrypted frame of %d, over the limit of %d", len(msg), n, f.maxFrameLen)
	}
	binary.BigEndian.PutUint32(dst[head+1:], uint32(n))
	return encryptInPlace(dst, box, key, slices.Concat(dst[head:box], f.labelBytes())), nil // W29
}

// streamDecodeError is the reason why a stream could not be read up to the type of its message: wrong encryption or bad
// compression. The other side gets an error answer, but not for a stream that ends, a wrong label or a failure of the
// connection (W48).
type streamDecodeError struct{ error }

// Unwrap returns the reason.
func (e streamDecodeError) Unwrap() error { return e.error }

// readLabelAndType reads the beginning of a stream that another node opened: label (W41), encryption and compression (W46).
// It returns the type of the message, whose body follows. If the stream ends there, the error is io.EOF.
func (s *streamCodec) readLabelAndType() (messageType, error) {
	label, err := readLabel(s)
	if err != nil && !errors.Is(err, io.EOF) {
		return 0, err
	}
	if err := checkLabel(s.framer.cfg, label, "stream"); err != nil {
		return 0, err
	}
	if string(label) != s.framer.cfg.Label {
		s.framer = s.framer.withLabel(label)
	}
	return s.readType()
}

// readType removes encryption and compression and reads the type byte. An answer on a stream that this node opened
// begins here: it has no label header (W61), but the label is authenticated with it (W49).
func (s *streamCodec) readType() (messageType, error) {
	first, err := s.Peek(1)
	if err != nil {
		return 0, err
	}
	keys := s.framer.cfg.Keyring.load()
	switch encrypted := messageType(first[0]) == encryptMsg; {
	case encrypted && len(keys) == 0:
		return 0, streamDecodeError{ErrEncrypted}
	case encrypted:
		if err := s.decryptFrame(keys); err != nil {
			return 0, err
		}
	case len(keys) > 0 && s.framer.cfg.GossipVerifyIncoming:
		return 0, streamDecodeError{ErrNotEncrypted}
	}
	if messageType(s.unread()[0]) == compressMsg { // no layer is empty
		if err := s.decompress(); err != nil {
			return 0, err
		}
	}
	kind := messageType(s.unread()[0])
	s.advance(1)
	return kind, nil
}

// decryptFrame decrypts the next frame, and continues with its content (W36, W37).
func (s *streamCodec) decryptFrame(keys []aeadKey) error {
	head, err := s.Peek(frameHeaderLen)
	if err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(head[1:])
	if int64(n) > int64(s.framer.maxFrameLen) {
		return streamDecodeError{newKindError(ErrTooLarge, "remote node state is larger than limit (%d)", n)}
	}
	s.frameLen = int(n)
	s.advance(frameHeaderLen)
	box, err := s.next(int(n))
	if err != nil {
		return err
	}
	localLabel := []byte(s.framer.cfg.Label)
	labelDiffers := !bytes.Equal(localLabel, s.framer.labelBytes())
	// Decryption with a wrong key destroys the box. So it is done in place only if there is a single key, and a single
	// label.
	var dst []byte
	if len(keys) == 1 && len(box) > 0 && !labelDiffers {
		dst = box[1:1]
	} else if dst, err = s.grow(nil, len(box)); err != nil {
		return err
	}
	plain, keyIndex, err := s.framer.decryptInto(dst, box, keys, 0, slices.Concat(head, s.framer.labelBytes()))
	if err != nil && labelDiffers { // while the label is changed, the frame can be sealed under that of this node (W42)
		plain, keyIndex, err = s.framer.decryptInto(dst, box, keys, 0, slices.Concat(head, localLabel))
		if err == nil {
			s.framer = s.framer.withLabel(localLabel)
		}
	}
	switch {
	case err != nil:
		return streamDecodeError{err}
	case len(plain) == 0: // W81
		return streamDecodeError{newKindError(ErrMalformed, "encrypted message is empty")}
	}
	keys[keyIndex].usage.streams.record(time.Now())
	s.continueWith(plain)
	return nil
}

// streamCodec reads and writes the messages of a stream, one at a time. It reads as much as one Read of the connection
// returns, which may be more than it needs, since the other side says no more until it has an answer (W45). What it
// returns is lent: it is in memory that is used again when the stream is closed. It allocates more memory only as bytes
// arrive, and not for an announced length (W82).
type streamCodec struct {
	reservation          // pays for the memory
	framer      *framer  // under the label of the other side
	writeErr    error    // why the last write failed
	needsLabel  bool     // this side opened the stream and has not written anything yet, so that the label comes first (W61)
	pooled      [][]byte // memory that is used again when the stream is closed

	src      io.Reader // nil if all data is in buf
	buf      []byte    // buf[at:] has been read and not been consumed
	pos      int
	consumed int // bytes of the message that were consumed
	frameLen int // length of the encrypted frame, 0 if there was none
}

// Sizes of a stream's memory. Most messages fit into the first chunk.
const (
	firstChunk  = 4 << 10
	secondChunk = 64 << 10
	maxChunk    = 1 << 20
)

// maxEmptyReads is how often in a row a connection may return no data and no error.
const maxEmptyReads = 100

func (s *streamCodec) unread() []byte { return s.buf[s.pos:] }

// advance consumes n unread bytes.
func (s *streamCodec) advance(n int) {
	s.pos += n
	s.consumed += n
}

// fill reads at least one more byte. want is the number of unread bytes that the caller will need, or 0 if it does not
// know.
func (s *streamCodec) fill(want int) error {
	if s.src == nil {
		return io.EOF
	}
	if len(s.buf) == cap(s.buf) {
		if err := s.growReadBuffer(want); err != nil {
			return err
		}
	}
	for range maxEmptyReads {
		n, err := s.src.Read(s.buf[len(s.buf):cap(s.buf)])
		s.buf = s.buf[:len(s.buf)+n]
		if n > 0 {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return io.ErrNoProgress
}

// growReadBuffer continues with larger memory when the current one is full.
func (s *streamCodec) growReadBuffer(want int) error {
	have := len(s.unread())
	size := firstChunk
	if cap(s.buf) > 0 {
		size = max(secondChunk, min(2*cap(s.buf), maxChunk), 2*have)
	}
	if have < want {
		size = min(size, max(want, firstChunk))
	}
	larger, err := s.grow(s.unread(), size)
	if err != nil {
		return err
	}
	if s.pos == 0 { // nothing was consumed, so there are no views of this memory
		s.releaseBuffer(s.buf)
	}
	s.buf, s.pos = larger, 0
	return nil
}

// Peek returns the next n bytes without consuming them. If the stream ends before that, the error is io.EOF.
func (s *streamCodec) Peek(n int) ([]byte, error) {
	for len(s.unread()) < n {
		if err := s.fill(n); err != nil {
			return nil, err
		}
	}
	return s.unread()[:n:n], nil
}

// Discard consumes n bytes.
func (s *streamCodec) Discard(n int) (int, error) {
	_, err := s.next(n)
	return n, err
}

// next consumes and returns n bytes.
func (s *streamCodec) next(n int) ([]byte, error) {
	b, err := s.Peek(n)
	if err != nil {
		return nil, err
	}
	s.advance(n)
	return b, nil
}

// nextCopy consumes n bytes and returns a copy, so that who keeps it does not keep the whole message.
func (s *streamCodec) nextCopy(n int) ([]byte, error) {
	b, err := s.next(n)
	if err == nil {
		err = s.charge(n)
	}
	if err != nil {
		return nil, eofAsMalformed(err)
	}
	return append(make([]byte, 0, n), b...), nil
}

// nextValue consumes and returns one MessagePack value of at most limit bytes. It consumes nothing after it (W7).
func (s *streamCodec) nextValue(limit int) ([]byte, error) {
	scanner := valueScanner{numPending: 1}
	for {
		complete, err := scanner.scan(s.unread())
		if err != nil {
			return nil, err
		}
		if scanner.size > limit || !complete && len(s.unread()) > limit {
			return nil, newKindError(ErrTooLarge, "a value of more than %d bytes is not accepted", limit)
		}
		if complete {
			return s.next(scanner.size)
		}
		if err := s.fill(0); err != nil {
			return nil, err
		}
	}
}

// continueWith makes the reader continue with b alone, when there is no more data on the connection.
func (s *streamCodec) continueWith(b []byte) {
	s.src, s.buf, s.pos = nil, b, 0
}

// decompress reads the next compressed message, and continues with its content.
func (s *streamCodec) decompress() error {
	s.advance(1) // the type byte
	var m compressed
	value, err := s.nextValue(maxCompressedValue)
	if err == nil {
		err = m.decode(value)
	}
	if err == nil {
		value, err = m.decompress(s.grow, nil, maxDecompressedLen)
	}
	switch {
	case errors.Is(err, ErrMalformed), errors.Is(err, ErrTooLarge):
		return streamDecodeError{err}
	case err == nil:
		s.continueWith(value)
	}
	return err
}

// decodeFrom is decodeValue for an entry of a push/pull. It does not measure an entry first if that is in the usual
// form and has arrived completely.
func (m *pushNodeState) decodeFrom(s *streamCodec) error {
	if size := m.parse(s.unread()); size != invalidPos {
		s.advance(size)
		return nil
	}
	value, err := s.nextBody()
	if err == nil {
		err = finishDecode(m.parse(value), value, m)
	}
	return err
}

// decodeValue reads the body of a message from a stream, and consumes nothing after it.
func decodeValue[M any](s *streamCodec, m *M) error {
	value, err := s.nextBody()
	if err != nil {
		return err
	}
	return decodeReflect(value, m)
}

// nextBody consumes and returns the body of a message.
func (s *streamCodec) nextBody() ([]byte, error) {
	value, err := s.nextValue(maxStreamValue)
	return value, eofAsMalformed(err)
}

// eofAsMalformed returns the error for a message whose end is missing.
func eofAsMalformed(err error) error {
	if errors.Is(err, io.EOF) {
		return newKindError(ErrMalformed, "message ends early: %w", io.ErrUnexpectedEOF)
	}
	return err
}

// maxUserHeaderLen is enough for the header of a user message.
const maxUserHeaderLen = 32

// readMessage reads the header and the payload of a user message on a stream (W58). The result
// belongs to the caller.
func (header *userMsgHeader) readMessage(s *streamCodec) ([]byte, error) {
	if err := decodeValue(s, header); err != nil {
		return nil, err
	}
	if header.UserMsgLen < 0 || header.UserMsgLen > maxUserMessage {
		return nil, newKindError(ErrTooLarge, "user message length (%d) exceeds limit", header.UserMsgLen)
	}
	msg, err := s.nextCopy(header.UserMsgLen)
	if err != nil {
		return nil, fmt.Errorf("cannot read user message: %w", err)
	}
	return msg, nil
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

// RemoveLabelHeaderFromStream reads the label at the beginning of a stream. It waits for the first byte until the
// deadline of conn. Use the returned connection instead of conn: it first returns the bytes that were read ahead. A
// stream that ends before the first byte has no label, and conn itself is returned. A label header that is truncated or
// empty is an error ([ErrMalformed]); other errors are those of conn. After an error the caller closes conn. It exists
// for compatibility.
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

// replayedConn is a connection whose first bytes were read already. They are read again.
type replayedConn struct {
	net.Conn
	reader io.Reader
}

func (c *replayedConn) Read(b []byte) (int, error) { return c.reader.Read(b) }

// CloseWrite ends one direction, as servers of HTTP do after an error.
func (c *replayedConn) CloseWrite() error {
	if halfCloser, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return halfCloser.CloseWrite()
	}
	return errors.ErrUnsupported
}

// errStreamMemory is the error of a stream that has waited too long for other streams to release memory.
var errStreamMemory = errors.New("too much memory is in use by streams")

// streamBudget limits what all streams of a kind hold together: places, bytes or messages.
type streamBudget struct {
	allowance int // what each account may hold without being counted

	mu struct {
		sync.Mutex
		quota
		beyond *reservation  // the one that may exceed the budget
		shrunk chan struct{} // closed when an account shrinks; nil if nobody waits
	}
}

func newStreamBudget(limit, allowance int) *streamBudget {
	b := &streamBudget{allowance: allowance}
	b.mu.limit = limit
	return b
}

// inUse returns how much is counted.
func (b *streamBudget) inUse() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.used
}

// reserveSlot takes a place for a source, if one is free. The caller gives it back with free.
func (b *streamBudget) reserveSlot(source netip.Prefix) (release func(), ok bool) {
	return b.reserve(source, 1, 0)
}

// reserve takes size units for a source, if there is capacity for them and for headroom more. It
// does not wait. The caller returns the units with free.
func (b *streamBudget) reserve(source netip.Prefix, size, headroom int) (release func(), ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.mu.fits(source, size+headroom) {
		return nil, false
	}
	b.mu.add(source, size)
	return (&reservation{budget: b, source: source, held: size}).release, true
}

// reservation is what one stream holds of a budget, until it is closed. One goroutine at a time uses it. Without a budget,
// nothing is counted.
//
// An account that needs more than is left waits until others release some. One account at a time may exceed the budget
// instead of waiting. So accounts that wait for each other cannot deadlock, and an account that needs most of the
// budget can continue.
type reservation struct {
	budget       *streamBudget
	ctx          context.Context // ends all waits
	source       netip.Prefix    // not valid for streams that this node opened
	waitDeadline time.Time       // when waits give up
	held         int
}

// withBudget returns an account of the same stream with another budget.
func (r *reservation) withBudget(b *streamBudget) *reservation {
	return &reservation{budget: b, ctx: r.ctx, source: r.source, waitDeadline: r.waitDeadline}
}

// counted returns how much of what the account holds counts for the budget.
func (r *reservation) counted() int {
	if r.budget == nil {
		return 0
	}
	return max(0, r.held-r.budget.allowance)
}

// charge adds size, before that is allocated. It waits until there is room.
func (r *reservation) charge(size int) error {
	released := r.tryAdd(size)
	if released == nil {
		return nil
	}
	ctx, cancel := context.WithDeadline(r.ctx, r.waitDeadline)
	defer cancel()
	for ; released != nil; released = r.tryAdd(size) {
		select {
		case <-released:
		case <-ctx.Done():
			return cmp.Or(contextError(r.ctx), errStreamMemory)
		}
	}
	return nil
}

// tryAdd adds size if there is room, or if the account may exceed the budget. Otherwise it returns a channel that is
// closed when another account shrinks. A negative size is released.
func (r *reservation) tryAdd(size int) (released <-chan struct{}) {
	b, before := r.budget, r.counted()
	r.held += size
	delta := r.counted() - before
	if delta == 0 {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if delta > 0 && !b.mu.fits(r.source, delta) {
		if b.mu.beyond != nil && b.mu.beyond != r {
			r.held -= size
			if b.mu.shrunk == nil {
				b.mu.shrunk = make(chan struct{})
			}
			return b.mu.shrunk
		}
		b.mu.beyond = r
	}
	b.mu.add(r.source, delta)
	if delta < 0 {
		if b.mu.beyond == r && (r.held == 0 || b.mu.fits(r.source, 0)) {
			b.mu.beyond = nil
		}
		if b.mu.shrunk != nil {
			close(b.mu.shrunk)
			b.mu.shrunk = nil
		}
	}
	return nil
}

// release releases everything. The account may be used again.
func (r *reservation) release() { r.tryAdd(-r.held) }

// streamBuffers holds memory that streams have given back: buffers of 2^i bytes at i, by their first byte. Without it,
// an exchange takes an eighth more processor time with 100 members, and twice as much with 1000. Smaller buffers than
// those at minPooledClass are not worth it.
var streamBuffers [23]sync.Pool

const minPooledClass = 11

// grow copies b to new memory of at least size bytes, which is charged first. It is lent to the stream until that is
// closed.
func (s *streamCodec) grow(b []byte, size int) ([]byte, error) {
	class := bits.Len(uint(max(size, 1) - 1))
	pooled := minPooledClass <= class && class < len(streamBuffers)
	if pooled {
		size = 1 << class
	}
	if err := s.charge(size); err != nil {
		return b, err
	}
	if !pooled {
		return append(make([]byte, 0, size), b...), nil
	}
	first, ok := streamBuffers[class].Get().(*byte)
	if !ok {
		first = unsafe.SliceData(make([]byte, size))
	}
	s.pooled = append(s.pooled, unsafe.Slice(first, size))
	return append(unsafe.Slice(first, size)[:0], b...), nil
}

// releaseBuffer gives back memory from grow, of which nobody has a view any more.
func (s *streamCodec) releaseBuffer(b []byte) {
	s.tryAdd(-cap(b))
	s.pooled = slices.DeleteFunc(s.pooled, func(buf []byte) bool {
		first := unsafe.SliceData(buf)
		if first != unsafe.SliceData(b) {
			return false
		}
		s.framer.poisonBuffer(buf)
		streamBuffers[bits.Len(uint(len(buf)-1))].Put(first)
		return true
	})
}

// releaseBuffers gives back all memory, and closes the account. Both may be used again.
func (s *streamCodec) releaseBuffers() {
	for len(s.pooled) > 0 {
		s.releaseBuffer(s.pooled[0])
	}
	s.reservation.release()
}
