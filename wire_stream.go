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
	maxFrame       = 20 << 20 // length of an encrypted frame
	maxUserState   = 20 << 20
	maxUserMessage = 20 << 20
	maxStateNodes  = 1 << 20
)

// The wire format sets no limits for these values. Without limits, a peer could make a node collect bytes until the
// deadline of the stream.
const (
	maxStreamValue     = 1 << 20   // one MessagePack map
	maxCompressedValue = 64 << 20  // the map around compressed data: at most 60 MiB for maxUnpacked
	maxStates          = 128 << 20 // all nodes of a push/pull
)

// frameHeadLen is the length of the head of a frame: the type byte and the length of the box (W36). frameRoom is by how
// much a frame can be longer than its message.
const (
	frameHeadLen = 5
	frameRoom    = frameHeadLen + boxOverhead + paddingBlock + compressedRoom
)

// writeTo writes msg to the connection of the stream, compressed and sealed as configured (W44). sent is what was
// written of the message, without the label.
func (s *stream) writeTo(conn io.Writer, msg []byte) (sent int, err error) {
	var label []byte
	if s.silent {
		label, s.silent = s.wire.header, false
	}
	w, keys := s.wire, s.wire.sealingKeys()
	if len(label) == 0 && len(keys) == 0 && !w.cfg.EnableCompression {
		return s.writeAll(conn, msg)
	}
	dressed, err := s.grow(label, len(label)+frameRoom+len(msg))
	if err != nil {
		return 0, err
	}
	if len(keys) == 0 {
		dressed = w.appendStreamContent(dressed, msg)
	} else if dressed, err = w.appendFrame(dressed, msg, keys[0]); err != nil {
		return 0, err
	}
	sent, err = s.writeAll(conn, dressed)
	return max(sent-len(label), 0), err
}

// errResetEarly means that a stream was opened, but reset before the other side said anything. The proxies of a service
// mesh do that if there is no node behind them, and so does a node that has no room for the stream. A node with another
// label ends the stream.
var errResetEarly = errors.New("the connection was reset before an answer")

// awaitAnswer waits for the first byte from addr. The error is an UnreachableError if the stream was reset. The system
// tells that once: when writing or when reading.
func (s *stream) awaitAnswer(addr string) error {
	_, err := s.Peek(1)
	if closedByPeer(err) && (isReset(err) || isReset(s.unsent)) {
		return &UnreachableError{Addr: addr, Err: fmt.Errorf("%w: %w", errResetEarly, cmp.Or(s.unsent, err))}
	}
	return err
}

// closedByPeer reports whether a stream failed because the other side closed it.
func closedByPeer(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrClosedPipe) || isReset(err)
}

// writeAll writes b. The streams of other transports may write less without an error.
func (s *stream) writeAll(conn io.Writer, b []byte) (sent int, err error) {
	sent, err = conn.Write(b)
	if err == nil && sent < len(b) {
		err = io.ErrShortWrite
	}
	s.unsent = err
	return sent, err
}

// appendStreamContent appends msg, compressed if so configured and if that is shorter. Nodes of v0.7.0 send the
// compressed form even if it is longer, and accept both (W20, W21). A message that is longer than they accept after
// decompression is sent uncompressed.
func (w *wire) appendStreamContent(dst, msg []byte) []byte {
	if a := w.cfg.CompressionAlgorithm; w.cfg.EnableCompression && len(msg) <= maxUnpacked && a.promising(msg) {
		if packed, shorter := a.appendShorter(dst, msg); shorter {
			return packed
		}
	}
	return append(dst, msg...)
}

// appendFrame appends msg in an encrypted frame (W36). The head of the frame is authenticated together with the
// message, so the length must be known before encryption. A frame that is too long for every node is an error (W62).
func (w *wire) appendFrame(dst, msg []byte, key sealingKey) ([]byte, error) {
	version := boxVersion(w.cfg.ProtocolVersion)
	head := len(dst)
	dst = append(dst, byte(encryptMsg), 0, 0, 0, 0)
	box := len(dst)
	dst = append(dst, version)
	dst = w.appendStreamContent(dst, msg)
	n := boxLen(version, len(dst)-box-1)
	if n > w.longest {
		return nil, newKindError(ErrTooLarge, "message of %d bytes takes an encrypted frame of %d, over the limit of %d", len(msg), n, w.longest)
	}
	binary.BigEndian.PutUint32(dst[head+1:], uint32(n))
	return sealBox(dst, box, key, slices.Concat(dst[head:box], w.labelBytes())), nil // W29
}

// unreadable is the reason why a stream could not be read up to the type of its message: wrong encryption or bad
// compression. The other side gets an error answer, but not for a stream that ends, a wrong label or a failure of the
// connection (W48).
type unreadable struct{ error }

// Unwrap returns the reason.
func (u unreadable) Unwrap() error { return u.error }

// openInbound reads the beginning of a stream that another node opened: label (W41), encryption and compression (W46).
// It returns the type of the message, whose body follows. If the stream ends there, the error is io.EOF.
func (s *stream) openInbound() (messageType, error) {
	label, err := readLabel(s)
	if err != nil && !errors.Is(err, io.EOF) {
		return 0, err
	}
	if err := checkLabel(s.wire.cfg, label, "stream"); err != nil {
		return 0, err
	}
	if string(label) != s.wire.cfg.Label {
		s.wire = s.wire.under(label)
	}
	return s.openContent()
}

// openContent removes encryption and compression and reads the type byte. An answer on a stream that this node opened
// begins here: it has no label header (W61), but the label is authenticated with it (W49).
func (s *stream) openContent() (messageType, error) {
	first, err := s.Peek(1)
	if err != nil {
		return 0, err
	}
	keys := s.wire.cfg.Keyring.load()
	switch sealed := messageType(first[0]) == encryptMsg; {
	case sealed && len(keys) == 0:
		return 0, unreadable{ErrEncrypted}
	case sealed:
		if err := s.openFrame(keys); err != nil {
			return 0, err
		}
	case len(keys) > 0 && s.wire.cfg.GossipVerifyIncoming:
		return 0, unreadable{ErrNotEncrypted}
	}
	if messageType(s.unread()[0]) == compressMsg { // no layer is empty
		if err := s.expand(); err != nil {
			return 0, err
		}
	}
	kind := messageType(s.unread()[0])
	s.advance(1)
	return kind, nil
}

// openFrame decrypts the next frame, and continues with its content (W36, W37).
func (s *stream) openFrame(keys []sealingKey) error {
	head, err := s.Peek(frameHeadLen)
	if err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(head[1:])
	if int64(n) > int64(s.wire.longest) {
		return unreadable{newKindError(ErrTooLarge, "remote node state is larger than limit (%d)", n)}
	}
	s.remoteSize = int(n)
	s.advance(frameHeadLen)
	box, err := s.take(int(n))
	if err != nil {
		return err
	}
	own := []byte(s.wire.cfg.Label)
	relabelled := !bytes.Equal(own, s.wire.labelBytes())
	// Decryption with a wrong key destroys the box. So it is done in place only if there is a single key, and a single
	// label.
	var dst []byte
	if len(keys) == 1 && len(box) > 0 && !relabelled {
		dst = box[1:1]
	} else if dst, err = s.grow(nil, len(box)); err != nil {
		return err
	}
	plain, used, err := s.wire.openBox(dst, box, keys, 0, slices.Concat(head, s.wire.labelBytes()))
	if err != nil && relabelled { // while the label is changed, the frame can be sealed under that of this node (W42)
		plain, used, err = s.wire.openBox(dst, box, keys, 0, slices.Concat(head, own))
		if err == nil {
			s.wire = s.wire.under(own)
		}
	}
	switch {
	case err != nil:
		return unreadable{err}
	case len(plain) == 0: // W81
		return unreadable{newKindError(ErrMalformed, "encrypted message is empty")}
	}
	keys[used].use.streams.add(time.Now())
	s.continueWith(plain)
	return nil
}

// stream reads and writes the messages of a stream, one at a time. It reads as much as one Read of the connection
// returns, which may be more than it needs, since the other side says no more until it has an answer (W45). What it
// returns is lent: it is in memory that is used again when the stream is closed. It allocates more memory only as bytes
// arrive, and not for an announced length (W82).
type stream struct {
	account          // pays for the memory
	wire    *wire    // under the label of the other side
	unsent  error    // why the last write failed
	silent  bool     // this side opened the stream and has not written anything yet, so that the label comes first (W61)
	lent    [][]byte // memory that is used again when the stream is closed

	from       io.Reader // nil if all data is in buf
	buf        []byte    // buf[at:] has been read and not been consumed
	at         int
	done       int // bytes of the message that were consumed
	remoteSize int // length of the encrypted frame, 0 if there was none
}

// Sizes of a stream's memory. Most messages fit into the first chunk.
const (
	firstChunk  = 4 << 10
	secondChunk = 64 << 10
	maxChunk    = 1 << 20
)

// emptyReads is how often in a row a connection may return no data and no error.
const emptyReads = 100

func (s *stream) unread() []byte { return s.buf[s.at:] }

// advance consumes n unread bytes.
func (s *stream) advance(n int) {
	s.at += n
	s.done += n
}

// fill reads at least one more byte. want is the number of unread bytes that the caller will need, or 0 if it does not
// know.
func (s *stream) fill(want int) error {
	if s.from == nil {
		return io.EOF
	}
	if len(s.buf) == cap(s.buf) {
		if err := s.makeRoom(want); err != nil {
			return err
		}
	}
	for range emptyReads {
		n, err := s.from.Read(s.buf[len(s.buf):cap(s.buf)])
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

// makeRoom continues with larger memory when the current one is full.
func (s *stream) makeRoom(want int) error {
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
	if s.at == 0 { // nothing was consumed, so there are no views of this memory
		s.giveBack(s.buf)
	}
	s.buf, s.at = larger, 0
	return nil
}

// Peek returns the next n bytes without consuming them. If the stream ends before that, the error is io.EOF.
func (s *stream) Peek(n int) ([]byte, error) {
	for len(s.unread()) < n {
		if err := s.fill(n); err != nil {
			return nil, err
		}
	}
	return s.unread()[:n:n], nil
}

// Discard consumes n bytes.
func (s *stream) Discard(n int) (int, error) {
	_, err := s.take(n)
	return n, err
}

// take consumes and returns n bytes.
func (s *stream) take(n int) ([]byte, error) {
	b, err := s.Peek(n)
	if err != nil {
		return nil, err
	}
	s.advance(n)
	return b, nil
}

// own consumes n bytes and returns a copy, so that who keeps it does not keep the whole message.
func (s *stream) own(n int) ([]byte, error) {
	b, err := s.take(n)
	if err == nil {
		err = s.charge(n)
	}
	if err != nil {
		return nil, cutShort(err)
	}
	return append(make([]byte, 0, n), b...), nil
}

// value consumes and returns one MessagePack value of at most limit bytes. It consumes nothing after it (W7).
func (s *stream) value(limit int) ([]byte, error) {
	e := extent{missing: 1}
	for {
		complete, err := e.measure(s.unread())
		if err != nil {
			return nil, err
		}
		if e.size > limit || !complete && len(s.unread()) > limit {
			return nil, newKindError(ErrTooLarge, "a value of more than %d bytes is not accepted", limit)
		}
		if complete {
			return s.take(e.size)
		}
		if err := s.fill(0); err != nil {
			return nil, err
		}
	}
}

// continueWith makes the reader continue with b alone, when there is no more data on the connection.
func (s *stream) continueWith(b []byte) {
	s.from, s.buf, s.at = nil, b, 0
}

// expand reads the next compressed message, and continues with its content.
func (s *stream) expand() error {
	s.advance(1) // the type byte
	var m compressed
	value, err := s.value(maxCompressedValue)
	if err == nil {
		err = m.decode(value)
	}
	if err == nil {
		value, err = m.expand(s.grow, nil, maxUnpacked)
	}
	switch {
	case errors.Is(err, ErrMalformed), errors.Is(err, ErrTooLarge):
		return unreadable{err}
	case err == nil:
		s.continueWith(value)
	}
	return err
}

// decodeFrom is decodeValue for an entry of a push/pull. It does not measure an entry first if that is in the usual
// form and has arrived completely.
func (m *pushNodeState) decodeFrom(s *stream) error {
	if size := m.parse(s.unread()); size != nowhere {
		s.advance(size)
		return nil
	}
	value, err := s.body()
	if err == nil {
		err = orDecodeGeneral(m.parse(value), value, m)
	}
	return err
}

// decodeValue reads the body of a message from a stream, and consumes nothing after it.
func decodeValue[M any](s *stream, m *M) error {
	value, err := s.body()
	if err != nil {
		return err
	}
	return decodeGeneral(value, m)
}

// body consumes and returns the body of a message.
func (s *stream) body() ([]byte, error) {
	value, err := s.value(maxStreamValue)
	return value, cutShort(err)
}

// cutShort returns the error for a message whose end is missing.
func cutShort(err error) error {
	if errors.Is(err, io.EOF) {
		return newKindError(ErrMalformed, "message ends early: %w", io.ErrUnexpectedEOF)
	}
	return err
}

// userHeadRoom is enough for the header of a user message.
const userHeadRoom = 32

// readMessage reads the header and the payload of a user message on a stream (W58). The result
// belongs to the caller.
func (header *userMsgHeader) readMessage(s *stream) ([]byte, error) {
	if err := decodeValue(s, header); err != nil {
		return nil, err
	}
	if header.UserMsgLen < 0 || header.UserMsgLen > maxUserMessage {
		return nil, newKindError(ErrTooLarge, "user message length (%d) exceeds limit", header.UserMsgLen)
	}
	msg, err := s.own(header.UserMsgLen)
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

// replayedConn is a connection whose first bytes were read already. They are read again.
type replayedConn struct {
	net.Conn
	all io.Reader
}

func (c *replayedConn) Read(b []byte) (int, error) { return c.all.Read(b) }

// CloseWrite ends one direction, as servers of HTTP do after an error.
func (c *replayedConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

// errNoRoom is the error of a stream that has waited too long for other streams to release memory.
var errNoRoom = errors.New("too much memory is in use by streams")

// budget limits what all streams of a kind hold together: places, bytes or messages.
type budget struct {
	free int // what each account may hold without being counted

	mu struct {
		sync.Mutex
		quota
		beyond *account      // the one that may exceed the budget
		shrunk chan struct{} // closed when an account shrinks; nil if nobody waits
	}
}

func newBudget(limit, free int) *budget {
	b := &budget{free: free}
	b.mu.limit = limit
	return b
}

// inUse returns how much is counted.
func (b *budget) inUse() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.held
}

// take takes a place for a source, if one is free. The caller gives it back with free.
func (b *budget) take(source netip.Prefix) (free func(), ok bool) { return b.reserve(source, 1, 0) }

// reserve takes size units for a source, if there is capacity for them and for headroom more. It
// does not wait. The caller returns the units with free.
func (b *budget) reserve(source netip.Prefix, size, headroom int) (free func(), ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.mu.fits(source, size+headroom) {
		return nil, false
	}
	b.mu.add(source, size)
	return (&account{budget: b, source: source, held: size}).close, true
}

// account is what one stream holds of a budget, until it is closed. One goroutine at a time uses it. Without a budget,
// nothing is counted.
//
// An account that needs more than is left waits until others release some. One account at a time may exceed the budget
// instead of waiting. So accounts that wait for each other cannot deadlock, and an account that needs most of the
// budget can continue.
type account struct {
	budget *budget
	ctx    context.Context // ends all waits
	source netip.Prefix    // not valid for streams that this node opened
	until  time.Time       // when waits give up
	held   int
}

// beside returns an account of the same stream with another budget.
func (a *account) beside(b *budget) *account {
	return &account{budget: b, ctx: a.ctx, source: a.source, until: a.until}
}

// counted returns how much of what the account holds counts for the budget.
func (a *account) counted() int {
	if a.budget == nil {
		return 0
	}
	return max(0, a.held-a.budget.free)
}

// charge adds size, before that is allocated. It waits until there is room.
func (a *account) charge(size int) error {
	shrunk := a.add(size)
	if shrunk == nil {
		return nil
	}
	ctx, cancel := context.WithDeadline(a.ctx, a.until)
	defer cancel()
	for ; shrunk != nil; shrunk = a.add(size) {
		select {
		case <-shrunk:
		case <-ctx.Done():
			return cmp.Or(cause(a.ctx), errNoRoom)
		}
	}
	return nil
}

// add adds size if there is room, or if the account may exceed the budget. Otherwise it returns a channel that is
// closed when another account shrinks. A negative size is released.
func (a *account) add(size int) (shrunk <-chan struct{}) {
	b, before := a.budget, a.counted()
	a.held += size
	more := a.counted() - before
	if more == 0 {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if more > 0 && !b.mu.fits(a.source, more) {
		if b.mu.beyond != nil && b.mu.beyond != a {
			a.held -= size
			if b.mu.shrunk == nil {
				b.mu.shrunk = make(chan struct{})
			}
			return b.mu.shrunk
		}
		b.mu.beyond = a
	}
	b.mu.add(a.source, more)
	if more < 0 {
		if b.mu.beyond == a && (a.held == 0 || b.mu.fits(a.source, 0)) {
			b.mu.beyond = nil
		}
		if b.mu.shrunk != nil {
			close(b.mu.shrunk)
			b.mu.shrunk = nil
		}
	}
	return nil
}

// close releases everything. The account may be used again.
func (a *account) close() { a.add(-a.held) }

// streamBuffers holds memory that streams have given back: buffers of 2^i bytes at i, by their first byte. Without it,
// an exchange takes an eighth more processor time with 100 members, and twice as much with 1000. Smaller buffers than
// those at leastPooled are not worth it.
var streamBuffers [23]sync.Pool

const leastPooled = 11

// grow copies b to new memory of at least size bytes, which is charged first. It is lent to the stream until that is
// closed.
func (s *stream) grow(b []byte, size int) ([]byte, error) {
	class := bits.Len(uint(max(size, 1) - 1))
	pooled := leastPooled <= class && class < len(streamBuffers)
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
	s.lent = append(s.lent, unsafe.Slice(first, size))
	return append(unsafe.Slice(first, size)[:0], b...), nil
}

// giveBack gives back memory from grow, of which nobody has a view any more.
func (s *stream) giveBack(b []byte) {
	s.add(-cap(b))
	s.lent = slices.DeleteFunc(s.lent, func(lent []byte) bool {
		first := unsafe.SliceData(lent)
		if first != unsafe.SliceData(b) {
			return false
		}
		s.wire.reclaim(lent)
		streamBuffers[bits.Len(uint(len(lent)-1))].Put(first)
		return true
	})
}

// giveAllBack gives back all memory, and closes the account. Both may be used again.
func (s *stream) giveAllBack() {
	for len(s.lent) > 0 {
		s.giveBack(s.lent[0])
	}
	s.account.close()
}
