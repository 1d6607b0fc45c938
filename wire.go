package memberlist

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// The messages of the protocol, and how each is written and read (W5 to W15). msgpack.go has the format of their
// fields.

// messageType is the first byte of every message (W5).
type messageType uint8

const (
	pingMsg         messageType = 0
	indirectPingMsg messageType = 1
	ackMsg          messageType = 2
	suspectMsg      messageType = 3
	aliveMsg        messageType = 4
	deadMsg         messageType = 5
	pushPullMsg     messageType = 6
	compoundMsg     messageType = 7
	userMsg         messageType = 8
	compressMsg     messageType = 9
	encryptMsg      messageType = 10
	nackMsg         messageType = 11
	checksumMsg     messageType = 12
	errorMsg        messageType = 13
	deltaMsg        messageType = 200
	labelMsg        messageType = 244
)

var messageNames = map[messageType]string{
	pingMsg:         "ping",
	indirectPingMsg: "indirect ping",
	ackMsg:          "ack",
	suspectMsg:      "suspect",
	aliveMsg:        "alive",
	deadMsg:         "dead",
	pushPullMsg:     "push/pull",
	compoundMsg:     "compound",
	userMsg:         "user",
	compressMsg:     "compressed",
	encryptMsg:      "encrypted",
	nackMsg:         "nack",
	checksumMsg:     "checksum",
	errorMsg:        "error",
	deltaMsg:        "delta",
	labelMsg:        "label",
}

// String returns the name of the type for log lines and errors.
func (t messageType) String() string {
	if name, ok := messageNames[t]; ok {
		return name
	}
	return fmt.Sprintf("unknown type %d", uint8(t))
}

// The messages. Their fields have the names and the order of the wire format (its sections 4, 10, 11 and 12). Only
// go-msgpack uses the tags.
//
// The text and byte slices of a decoded message are views of the bytes from which it was decoded. Code that keeps a
// field for longer than those bytes live must copy it.
type (
	// ping asks Node whether it is there. The source fields say where to send the answer (W9, W69).
	ping struct {
		SeqNo      uint32
		Node       borrowedString
		SourceAddr []byte         `codec:",omitempty"`
		SourcePort uint16         `codec:",omitempty"`
		SourceNode borrowedString `codec:",omitempty"`
	}

	// indirectPing asks its receiver to ping Node for the sender (W10).
	indirectPing struct {
		SeqNo      uint32
		Target     []byte
		Port       uint16
		Node       borrowedString
		Nack       bool
		SourceAddr []byte         `codec:",omitempty"`
		SourcePort uint16         `codec:",omitempty"`
		SourceNode borrowedString `codec:",omitempty"`
	}

	// ack answers a ping (W11). It can have the digest of the sender's view (W91).
	ack struct {
		SeqNo   uint32
		Payload []byte
		View    []byte `codec:"V"`
	}

	// nack tells the requester of an indirect ping that no ack arrived (W12).
	nack struct {
		SeqNo uint32
	}

	// suspect says that From got no answer from Node (W13).
	suspect struct {
		Incarnation uint32
		Node        borrowedString
		From        borrowedString
	}

	// dead says that Node has failed or, if Node equals From, that it has left (W13).
	dead suspect

	// alive announces a node (W14).
	alive struct {
		Incarnation uint32
		Node        borrowedString
		Addr        []byte
		Port        uint16
		Meta        []byte
		Vsn         []byte
	}

	// pushPullHeader describes what follows it in a push/pull (W52).
	pushPullHeader struct {
		Nodes        int
		UserStateLen int
		Join         bool
		Past         []byte `codec:",omitempty"` // asks for the journal, and has it in the answer (W97)
	}

	// pushNodeState is one node in a push/pull (W53). It has no type byte.
	pushNodeState struct {
		Name        borrowedString
		Addr        []byte
		Meta        []byte
		Vsn         []byte
		Incarnation uint32
		Port        uint16
		State       NodeStateType
		Gone        uint32 `codec:",omitempty"` // for how many seconds it has been dead or left
	}

	// deltaHeader describes what follows it in a message of a delta exchange (W94).
	deltaHeader struct {
		Differ       []byte `codec:",omitempty"` // a bucketSet
		Nodes        int    `codec:",omitempty"`
		Seed         []byte `codec:",omitempty"` // of the hash, eight bytes
		Sums         []byte `codec:",omitempty"` // bucketDigests
		Sync         bool   `codec:",omitempty"` // it is a periodic exchange, with user state
		UserStateLen int    `codec:",omitempty"`
	}

	// userMsgHeader precedes a user message on a stream (W58).
	userMsgHeader struct {
		UserMsgLen int
		WantAck    bool `codec:",omitempty"` // the sender waits for an ack or an error (W98)
	}

	// streamPingMsg is a ping on a stream (W59).
	streamPingMsg struct {
		ping
		WantAck bool `codec:",omitempty"` // the sender checks whether user messages are acked (W98)
	}

	// errorReply tells the opener of a stream why the stream was refused (W48).
	errorReply struct {
		Error borrowedString
	}

	// compressed contains a whole message in compressed form (W19).
	compressed struct {
		Algo uint8
		Buf  []byte
	}
)

// appendTo appends the message with its type byte, in the form that nodes write (W6). Messages of which a node writes
// or reads many have code of their own, here and in decode. go-msgpack encodes and decodes the others.

func (m *ping) appendTo(dst []byte) []byte {
	head := len(dst) + 1
	dst = append(dst, byte(pingMsg), mpFixMap|2)
	dst = appendText(append(dst, "\xa4Node"...), m.Node)
	dst = appendUint(append(dst, "\xa5SeqNo"...), m.SeqNo)
	if len(m.SourceAddr) > 0 {
		dst[head]++
		dst = appendBytes(append(dst, "\xaaSourceAddr"...), m.SourceAddr)
	}
	if !m.SourceNode.isEmpty() {
		dst[head]++
		dst = appendText(append(dst, "\xaaSourceNode"...), m.SourceNode)
	}
	if m.SourcePort != 0 {
		dst[head]++
		dst = appendUint(append(dst, "\xaaSourcePort"...), uint32(m.SourcePort))
	}
	return dst
}

// An ack leaves out an empty payload only if it has a digest (W91).
func (m *ack) appendTo(dst []byte) []byte {
	head := len(dst) + 1
	dst = append(dst, byte(ackMsg), mpFixMap|1)
	if len(m.Payload) > 0 || len(m.View) == 0 {
		dst[head]++
		dst = appendBytes(append(dst, "\xa7Payload"...), m.Payload)
	}
	dst = appendUint(append(dst, "\xa5SeqNo"...), m.SeqNo)
	if len(m.View) > 0 {
		dst[head]++
		dst = appendBytes(append(dst, "\xa1V"...), m.View)
	}
	return dst
}

func (m *suspect) appendTo(dst []byte) []byte { return m.appendAs(dst, suspectMsg) }

func (m *dead) appendTo(dst []byte) []byte { return (*suspect)(m).appendAs(dst, deadMsg) }

func (m *suspect) appendAs(dst []byte, kind messageType) []byte {
	dst = appendText(append(append(dst, byte(kind)), "\x83\xa4From"...), m.From)
	dst = appendUint(append(dst, "\xabIncarnation"...), m.Incarnation)
	return appendText(append(dst, "\xa4Node"...), m.Node)
}

func (m *alive) appendTo(dst []byte) []byte {
	dst = append(dst, byte(aliveMsg))
	dst = appendBytes(append(dst, "\x86\xa4Addr"...), m.Addr)
	dst = appendUint(append(dst, "\xabIncarnation"...), m.Incarnation)
	dst = appendBytes(append(dst, "\xa4Meta"...), m.Meta)
	dst = appendText(append(dst, "\xa4Node"...), m.Node)
	dst = appendUint(append(dst, "\xa4Port"...), uint32(m.Port))
	return appendBytes(append(dst, "\xa3Vsn"...), m.Vsn)
}

func (m *pushNodeState) appendTo(dst []byte) []byte {
	head := len(dst)
	dst = appendBytes(append(dst, "\x87\xa4Addr"...), m.Addr)
	if m.Gone != 0 {
		dst[head]++
		dst = appendUint(append(dst, "\xa4Gone"...), m.Gone)
	}
	dst = appendUint(append(dst, "\xabIncarnation"...), m.Incarnation)
	dst = appendBytes(append(dst, "\xa4Meta"...), m.Meta)
	dst = appendText(append(dst, "\xa4Name"...), m.Name)
	dst = appendUint(append(dst, "\xa4Port"...), uint32(m.Port))
	dst = append(append(dst, "\xa5State"...), byte(m.State)) // at most StateLeft
	return appendBytes(append(dst, "\xa3Vsn"...), m.Vsn)
}

func (m *compressed) appendTo(dst []byte) []byte {
	dst = append(dst, byte(compressMsg))
	dst = appendUint(append(dst, "\x82\xa4Algo"...), uint32(m.Algo))
	return appendBytes(append(dst, "\xa3Buf"...), m.Buf)
}

func (m *indirectPing) appendTo(dst []byte) []byte { return appendReflect(dst, indirectPingMsg, m) }

func (m *nack) appendTo(dst []byte) []byte { return appendReflect(dst, nackMsg, m) }

func (m *pushPullHeader) appendTo(dst []byte) []byte { return appendReflect(dst, pushPullMsg, m) }

func (m *deltaHeader) appendTo(dst []byte) []byte { return appendReflect(dst, deltaMsg, m) }

func (m *userMsgHeader) appendTo(dst []byte) []byte { return appendReflect(dst, userMsg, m) }

func (m *errorReply) appendTo(dst []byte) []byte { return appendReflect(dst, errorMsg, m) }

// decode reads the message from body, which begins after the type byte. It first reads the one form that nodes write.
// That allocates nothing and takes a tenth of the time of go-msgpack, which reads all other forms that W7 allows. After
// an error the message is zero.

func (m *ping) decode(b []byte) error {
	*m = ping{} // fields that are left out may still have values of an earlier message
	fields, at := readMapSize(b, 0)
	at = readLiteral(b, at, "\xa4Node")
	m.Node, at = readText(b, at)
	at = readLiteral(b, at, "\xa5SeqNo")
	m.SeqNo, at = readUint(b, at, math.MaxUint32)
	numRead := 2
	if next := readLiteral(b, at, "\xaaSourceAddr"); next != invalidPos {
		m.SourceAddr, at = readBytes(b, next)
		numRead++
	}
	if next := readLiteral(b, at, "\xaaSourceNode"); next != invalidPos {
		m.SourceNode, at = readText(b, next)
		numRead++
	}
	if next := readLiteral(b, at, "\xaaSourcePort"); next != invalidPos {
		var port uint32
		port, at = readUint(b, next, math.MaxUint16)
		m.SourcePort = uint16(port)
		numRead++
	}
	if fields != numRead {
		at = invalidPos
	}
	return finishDecode(at, b, m)
}

func (m *ack) decode(b []byte) error {
	*m = ack{}
	fields, at := readMapSize(b, 0)
	numRead := 1
	if next := readLiteral(b, at, "\xa7Payload"); next != invalidPos {
		m.Payload, at = readBytes(b, next)
		numRead++
	}
	at = readLiteral(b, at, "\xa5SeqNo")
	m.SeqNo, at = readUint(b, at, math.MaxUint32)
	if next := readLiteral(b, at, "\xa1V"); next != invalidPos {
		m.View, at = readBytes(b, next)
		numRead++
	}
	if fields != numRead {
		at = invalidPos
	}
	return finishDecode(at, b, m)
}

// digest returns the digest in the ack, or 0 if it has none.
func (m *ack) digest() uint64 {
	if len(m.View) != 8 {
		return 0
	}
	return binary.BigEndian.Uint64(m.View)
}

func (m *suspect) decode(b []byte) error {
	at := readLiteral(b, 0, "\x83\xa4From")
	m.From, at = readText(b, at)
	at = readLiteral(b, at, "\xabIncarnation")
	m.Incarnation, at = readUint(b, at, math.MaxUint32)
	at = readLiteral(b, at, "\xa4Node")
	m.Node, at = readText(b, at)
	return finishDecode(at, b, m)
}

func (m *alive) decode(b []byte) error {
	at := readLiteral(b, 0, "\x86\xa4Addr")
	m.Addr, at = readBytes(b, at)
	at = readLiteral(b, at, "\xabIncarnation")
	m.Incarnation, at = readUint(b, at, math.MaxUint32)
	at = readLiteral(b, at, "\xa4Meta")
	m.Meta, at = readBytes(b, at)
	at = readLiteral(b, at, "\xa4Node")
	m.Node, at = readText(b, at)
	at = readLiteral(b, at, "\xa4Port")
	port, at := readUint(b, at, math.MaxUint16)
	m.Port = uint16(port)
	at = readLiteral(b, at, "\xa3Vsn")
	m.Vsn, at = readBytes(b, at)
	return finishDecode(at, b, m)
}

// parse reads the state at the beginning of b in the one form that nodes write, and returns the position after it. If
// that is nowhere, the content of the state is undefined.
func (m *pushNodeState) parse(b []byte) int {
	fields, at := readMapSize(b, 0)
	at = readLiteral(b, at, "\xa4Addr")
	m.Addr, at = readBytes(b, at)
	numRead := 7
	m.Gone = 0
	if next := readLiteral(b, at, "\xa4Gone"); next != invalidPos {
		m.Gone, at = readUint(b, next, math.MaxUint32)
		numRead++
	}
	at = readLiteral(b, at, "\xabIncarnation")
	m.Incarnation, at = readUint(b, at, math.MaxUint32)
	at = readLiteral(b, at, "\xa4Meta")
	m.Meta, at = readBytes(b, at)
	at = readLiteral(b, at, "\xa4Name")
	m.Name, at = readText(b, at)
	at = readLiteral(b, at, "\xa4Port")
	port, at := readUint(b, at, math.MaxUint16)
	m.Port = uint16(port)
	at = readLiteral(b, at, "\xa5State")
	state, at := readUint(b, at, math.MaxUint8)
	m.State = NodeStateType(state)
	at = readLiteral(b, at, "\xa3Vsn")
	m.Vsn, at = readBytes(b, at)
	if numRead != fields {
		return invalidPos
	}
	return at
}

func (m *compressed) decode(b []byte) error {
	at := readLiteral(b, 0, "\x82\xa4Algo")
	algo, at := readUint(b, at, math.MaxUint8)
	m.Algo = uint8(algo)
	at = readLiteral(b, at, "\xa3Buf")
	m.Buf, at = readBytes(b, at)
	return finishDecode(at, b, m)
}

// msgpackHandle configures go-msgpack for the old specification, whose raw type is used for both text and bytes (W6),
// and for fields in the order of their names. It does not change after this, so all goroutines can use it, and it
// caches what it learned about the message types.
var msgpackHandle = func() *codec.MsgpackHandle {
	h := new(codec.MsgpackHandle)
	h.Canonical = true
	return h
}()

// appendReflect appends a message with its type byte.
func appendReflect(dst []byte, kind messageType, m any) []byte {
	return appendValue(append(dst, byte(kind)), m)
}

func appendValue(dst []byte, m any) []byte {
	var body []byte
	_ = codec.NewEncoderBytes(&body, msgpackHandle).Encode(m) // never fails for these types
	return append(dst, body...)
}

// finishDecode completes the decoding of m. end is nowhere if the body has not the usual form.
func finishDecode[M any](end int, body []byte, m *M) error {
	if end != invalidPos {
		return nil
	}
	return decodeReflect(body, m)
}

// decodeReflect reads a message in any form that W7 allows. It measures the body first, so that go-msgpack never sees a
// length beyond the end or deeply nested values.
func decodeReflect[M any](body []byte, m *M) error {
	var zero M
	*m = zero
	n, err := valueSize(body)
	if err != nil {
		return err
	}
	decoded := new(M) // the argument of the codec escapes; the caller's message does not
	if err := codec.NewDecoderBytes(body[:n], msgpackHandle).Decode(decoded); err != nil {
		return fmt.Errorf("%w: %T: %w", ErrMalformed, zero, err)
	}
	*m = *decoded
	return nil
}

func (m *pushNodeState) alive() alive {
	return alive{Incarnation: m.Incarnation, Node: m.Name, Addr: m.Addr, Port: m.Port, Meta: m.Meta, Vsn: m.Vsn}
}

// updatedBy returns the record that an alive message makes of n. The records share the name, and the
// address if it is the same. The versions stay if the message has none (W67).
func (n *Node) updatedBy(a *alive) *Node {
	c := *n
	c.State, c.Port, c.Meta = StateAlive, a.Port, exactCopy(a.Meta)
	if !bytes.Equal(n.Addr, a.Addr) {
		c.Addr = exactCopy(a.Addr)
	}
	c.setVersions(a.Vsn)
	return &c
}

// matchesAlive reports whether an alive message about n contains nothing new.
func (n *Node) matchesAlive(a *alive) bool {
	return n.Port == a.Port && bytes.Equal(n.Addr, a.Addr) && n.hasMetaAndVersions(a.Meta, a.Vsn) &&
		(n.Meta == nil) == (a.Meta == nil)
}

// maxRemoteErrorLen is the maximum length of a refusal that is kept. A node can send up to a mebibyte, and programs show
// errors to people.
const maxRemoteErrorLen = 4096

// toError returns the reply as an error.
func (m *errorReply) toError(addr string) *RemoteError {
	text := m.Error.clone()
	if len(text) > maxRemoteErrorLen {
		text = text[:maxRemoteErrorLen] + "…"
	}
	return &RemoteError{Addr: addr, Message: text}
}

// nodeRecord is the part of a record that a full exchange and Snapshot read.
type nodeRecord struct {
	node        *Node
	incarnation uint32
	goneSeconds uint32 // for how many seconds it has been dead or left
}

// This file contains the part of MessagePack that the messages need. It writes values in the one form that nodes write
// (W6), reads that form, and measures values of any form (W7). A node handles a packet of old gossip in 0.3 µs
// (BenchmarkGossipInOld in compare/bench). With go-msgpack it takes 1.4 µs.

// First bytes of MessagePack values. The low bits of the fix forms contain a small size or value. mpForms has the others.
const (
	mpFixMap   = 0x80
	mpFixArray = 0x90
	mpFixRaw   = 0xa0
	mpNil      = 0xc0
	mpUnused   = 0xc1
	mpUint8    = 0xcc
	mpUint32   = 0xce
	mpRaw16    = 0xda
	mpRaw32    = 0xdb
	mpNegative = 0xe0 // and up: −32 to −1
)

// appendUint appends an unsigned field in its smallest unsigned form.
func appendUint(dst []byte, v uint32) []byte {
	switch {
	case v < 0x80:
		return append(dst, byte(v))
	case v <= math.MaxUint8:
		return append(dst, mpUint8, byte(v))
	case v <= math.MaxUint16:
		return append(dst, mpUint8+1, byte(v>>8), byte(v))
	default:
		return append(dst, mpUint32, byte(v>>24), byte(v>>16), byte(v>>8), byte(v))
	}
}

// appendBytes appends a byte field. nil and empty differ on the wire.
func appendBytes(dst, v []byte) []byte {
	if v == nil {
		return append(dst, mpNil)
	}
	return append(appendRawHeader(dst, len(v)), v...)
}

// appendText appends a text field.
func appendText(dst []byte, v borrowedString) []byte {
	return v.appendTo(appendRawHeader(dst, v.len()))
}

// appendRawHeader appends the header of a text or byte field of n bytes.
func appendRawHeader(dst []byte, n int) []byte {
	switch {
	case n < 32:
		return append(dst, mpFixRaw|byte(n))
	case n <= math.MaxUint16:
		return append(dst, mpRaw16, byte(n>>8), byte(n))
	default:
		return binary.BigEndian.AppendUint32(append(dst, mpRaw32), uint32(n))
	}
}

// Each of the readers below reads one item at b[at:] and returns the position after it. If the item has a form in which
// nodes do not write it, the reader returns nowhere, and then all following readers fail too. So the caller checks the
// position only once, at the end of a message. A position in registers, instead of a struct, saves a third of the time:
// reading an alive message takes 23 ns.

// invalidPos is the position after an item that could not be read. It is beyond the end of any input.
const invalidPos = math.MaxInt32

func readLiteral(b []byte, at int, s string) int {
	if len(b)-at < len(s) || string(b[at:at+len(s)]) != s {
		return invalidPos
	}
	return at + len(s)
}

// readMapSize reads the header of a map with less than 16 entries.
func readMapSize(b []byte, at int) (n, next int) {
	if len(b) <= at || b[at]&0xf0 != mpFixMap {
		return 0, invalidPos
	}
	return int(b[at] & 0x0f), at + 1
}

// readUint reads an unsigned field with a value of at most limit.
func readUint(b []byte, at int, limit uint32) (v uint32, next int) {
	if len(b) > at && b[at] < 0x80 {
		return uint32(b[at]), at + 1
	}
	if len(b) <= at || b[at] < mpUint8 || b[at] > mpUint32 {
		return 0, invalidPos
	}
	next = at + 1 + 1<<(b[at]-mpUint8)
	if len(b) < next {
		return 0, invalidPos
	}
	wide := bigEndian(b[at+1 : next])
	if wide > uint64(limit) {
		return 0, invalidPos
	}
	return uint32(wide), next
}

func bigEndian(digits []byte) (n uint64) {
	for _, digit := range digits {
		n = n<<8 | uint64(digit)
	}
	return n
}

// readBytes reads a byte field as a view of b. nil stays nil.
func readBytes(b []byte, at int) (v []byte, next int) {
	if len(b) > at && b[at] == mpNil {
		return nil, at + 1
	}
	return readRaw(b, at)
}

// readText reads a text field as a view of b.
func readText(b []byte, at int) (v borrowedString, next int) {
	raw, next := readRaw(b, at)
	return borrowBytes(raw), next
}

// readRaw reads a text or byte field that is not nil.
func readRaw(b []byte, at int) (v []byte, next int) {
	if len(b) <= at || b[at]&0xe0 != mpFixRaw {
		return readLongRaw(b, at)
	}
	end := at + 1 + int(b[at]&0x1f)
	if end > len(b) {
		return nil, invalidPos
	}
	return b[at+1 : end : end], end
}

// readLongRaw reads a raw value of 32 bytes or more.
func readLongRaw(b []byte, at int) (v []byte, next int) {
	if len(b) <= at || b[at] != mpRaw16 && b[at] != mpRaw32 {
		return nil, invalidPos
	}
	start := at + 1 + 2<<(b[at]-mpRaw16)
	if len(b) < start {
		return nil, invalidPos
	}
	size := bigEndian(b[at+1 : start])
	if size > uint64(len(b)-start) {
		return nil, invalidPos
	}
	end := start + int(size)
	return b[start:end:end], end
}

// valueSize returns the size of the value at the beginning of b, in any form.
func valueSize(b []byte) (int, error) {
	scanner := valueScanner{numPending: 1}
	done, err := scanner.scan(b)
	if err == nil && !done {
		err = fmt.Errorf("%w: input ends inside a value", ErrMalformed)
	}
	return scanner.size, err
}

// valueScanner measures values while their bytes arrive. It counts the values that are still missing and does not recurse
// into them, so nested values cost nothing extra.
type valueScanner struct {
	size       int    // bytes of the parts that are complete
	numPending uint64 // number of values that are not complete
}

// scan continues to measure. b contains everything from the first byte on. measure reports whether nothing is
// missing; then the values are b[:size].
func (v *valueScanner) scan(b []byte) (done bool, err error) {
	for v.numPending > 0 {
		size, inner, err := shallowSize(b[v.size:])
		if err != nil {
			return false, err
		}
		if size == 0 || size > uint64(len(b)-v.size) {
			return false, nil
		}
		v.size += int(size)
		v.numPending += inner - 1
	}
	return true, nil
}

// mpForms has the forms of the values that begin with c0 to df.
var mpForms = [...]struct {
	length, fixed int    // bytes of a length after the first byte, and bytes that follow in any case
	values        uint64 // that the length counts, each as so many; 0 if it counts bytes
}{
	{}, {}, {}, {}, // nil, unused, false, true
	{length: 1}, {length: 2}, {length: 4}, // bytes
	{length: 1, fixed: 1}, {length: 2, fixed: 1}, {length: 4, fixed: 1}, // extensions, with their type
	{fixed: 4}, {fixed: 8}, // floats
	{fixed: 1}, {fixed: 2}, {fixed: 4}, {fixed: 8}, // unsigned
	{fixed: 1}, {fixed: 2}, {fixed: 4}, {fixed: 8}, // signed
	{fixed: 2}, {fixed: 3}, {fixed: 5}, {fixed: 9}, {fixed: 17}, // extensions of 1 to 16 bytes
	{length: 1}, {length: 2}, {length: 4}, // text
	{length: 2, values: 1}, {length: 4, values: 1}, // arrays
	{length: 2, values: 2}, {length: 4, values: 2}, // maps
}

// shallowSize returns the size of the value at the beginning of b without the values inside it, and the number of those.
// Size 0 means that b is too short to tell. The size can be beyond the end of b.
func shallowSize(b []byte) (size, inner uint64, err error) {
	if len(b) == 0 {
		return 0, 0, nil
	}
	first := b[0]
	switch {
	case first < mpFixMap, first >= mpNegative:
		return 1, 0, nil
	case first < mpFixArray:
		return 1, 2 * uint64(first&0x0f), nil
	case first < mpFixRaw:
		return 1, uint64(first & 0x0f), nil
	case first < mpNil:
		return 1 + uint64(first&0x1f), 0, nil
	case first == mpUnused:
		return 0, 0, fmt.Errorf("%w: byte %#x begins no value", ErrMalformed, first)
	}
	form := mpForms[first-mpNil]
	head := 1 + form.length
	if len(b) < head {
		return 0, 0, nil
	}
	n := bigEndian(b[1:head])
	size = uint64(head + form.fixed)
	switch {
	case n == 0 && form.length > 0 && form.fixed > 0:
		// go-msgpack reads the value after an empty extension as its content, and the two must agree.
		return size, 1, nil
	case form.values == 0:
		return size + n, 0, nil
	}
	return size, n * form.values, nil
}
