package memberlist

import (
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
		Node       borrowed
		SourceAddr []byte   `codec:",omitempty"`
		SourcePort uint16   `codec:",omitempty"`
		SourceNode borrowed `codec:",omitempty"`
	}

	// indirectPing asks its receiver to ping Node for the sender (W10).
	indirectPing struct {
		SeqNo      uint32
		Target     []byte
		Port       uint16
		Node       borrowed
		Nack       bool
		SourceAddr []byte   `codec:",omitempty"`
		SourcePort uint16   `codec:",omitempty"`
		SourceNode borrowed `codec:",omitempty"`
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
		Node        borrowed
		From        borrowed
	}

	// dead says that Node has failed or, if Node equals From, that it has left (W13).
	dead suspect

	// alive announces a node (W14).
	alive struct {
		Incarnation uint32
		Node        borrowed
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
		Name        borrowed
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
		Differ       []byte `codec:",omitempty"` // a partSet
		Nodes        int    `codec:",omitempty"`
		Seed         []byte `codec:",omitempty"` // of the hash, eight bytes
		Sums         []byte `codec:",omitempty"` // viewSums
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
		Error borrowed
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
	if !m.SourceNode.empty() {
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
func (m *dead) appendTo(dst []byte) []byte    { return (*suspect)(m).appendAs(dst, deadMsg) }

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

func (m *indirectPing) appendTo(dst []byte) []byte   { return appendGeneral(dst, indirectPingMsg, m) }
func (m *nack) appendTo(dst []byte) []byte           { return appendGeneral(dst, nackMsg, m) }
func (m *pushPullHeader) appendTo(dst []byte) []byte { return appendGeneral(dst, pushPullMsg, m) }
func (m *deltaHeader) appendTo(dst []byte) []byte    { return appendGeneral(dst, deltaMsg, m) }
func (m *userMsgHeader) appendTo(dst []byte) []byte  { return appendGeneral(dst, userMsg, m) }
func (m *errorReply) appendTo(dst []byte) []byte     { return appendGeneral(dst, errorMsg, m) }

// decode reads the message from body, which begins after the type byte. It first reads the one form that nodes write.
// That allocates nothing and takes a tenth of the time of go-msgpack, which reads all other forms that W7 allows. After
// an error the message is zero.

func (m *ping) decode(b []byte) error {
	*m = ping{} // fields that are left out may still have values of an earlier message
	fields, at := readMapSize(b, 0)
	at = literal(b, at, "\xa4Node")
	m.Node, at = readText(b, at)
	at = literal(b, at, "\xa5SeqNo")
	m.SeqNo, at = readUint(b, at, math.MaxUint32)
	read := 2
	if next := literal(b, at, "\xaaSourceAddr"); next != nowhere {
		m.SourceAddr, at = readBytes(b, next)
		read++
	}
	if next := literal(b, at, "\xaaSourceNode"); next != nowhere {
		m.SourceNode, at = readText(b, next)
		read++
	}
	if next := literal(b, at, "\xaaSourcePort"); next != nowhere {
		var port uint32
		port, at = readUint(b, next, math.MaxUint16)
		m.SourcePort = uint16(port)
		read++
	}
	if fields != read {
		at = nowhere
	}
	return orDecodeGeneral(at, b, m)
}

func (m *ack) decode(b []byte) error {
	*m = ack{}
	fields, at := readMapSize(b, 0)
	read := 1
	if next := literal(b, at, "\xa7Payload"); next != nowhere {
		m.Payload, at = readBytes(b, next)
		read++
	}
	at = literal(b, at, "\xa5SeqNo")
	m.SeqNo, at = readUint(b, at, math.MaxUint32)
	if next := literal(b, at, "\xa1V"); next != nowhere {
		m.View, at = readBytes(b, next)
		read++
	}
	if fields != read {
		at = nowhere
	}
	return orDecodeGeneral(at, b, m)
}

// digest returns the digest in the ack, or 0 if it has none.
func (m *ack) digest() uint64 {
	if len(m.View) != 8 {
		return 0
	}
	return binary.BigEndian.Uint64(m.View)
}

func (m *suspect) decode(b []byte) error {
	at := literal(b, 0, "\x83\xa4From")
	m.From, at = readText(b, at)
	at = literal(b, at, "\xabIncarnation")
	m.Incarnation, at = readUint(b, at, math.MaxUint32)
	at = literal(b, at, "\xa4Node")
	m.Node, at = readText(b, at)
	return orDecodeGeneral(at, b, m)
}

func (m *alive) decode(b []byte) error {
	at := literal(b, 0, "\x86\xa4Addr")
	m.Addr, at = readBytes(b, at)
	at = literal(b, at, "\xabIncarnation")
	m.Incarnation, at = readUint(b, at, math.MaxUint32)
	at = literal(b, at, "\xa4Meta")
	m.Meta, at = readBytes(b, at)
	at = literal(b, at, "\xa4Node")
	m.Node, at = readText(b, at)
	at = literal(b, at, "\xa4Port")
	port, at := readUint(b, at, math.MaxUint16)
	m.Port = uint16(port)
	at = literal(b, at, "\xa3Vsn")
	m.Vsn, at = readBytes(b, at)
	return orDecodeGeneral(at, b, m)
}

// parse reads the state at the beginning of b in the one form that nodes write, and returns the position after it. If
// that is nowhere, the content of the state is undefined.
func (m *pushNodeState) parse(b []byte) int {
	fields, at := readMapSize(b, 0)
	at = literal(b, at, "\xa4Addr")
	m.Addr, at = readBytes(b, at)
	read := 7
	m.Gone = 0
	if next := literal(b, at, "\xa4Gone"); next != nowhere {
		m.Gone, at = readUint(b, next, math.MaxUint32)
		read++
	}
	at = literal(b, at, "\xabIncarnation")
	m.Incarnation, at = readUint(b, at, math.MaxUint32)
	at = literal(b, at, "\xa4Meta")
	m.Meta, at = readBytes(b, at)
	at = literal(b, at, "\xa4Name")
	m.Name, at = readText(b, at)
	at = literal(b, at, "\xa4Port")
	port, at := readUint(b, at, math.MaxUint16)
	m.Port = uint16(port)
	at = literal(b, at, "\xa5State")
	state, at := readUint(b, at, math.MaxUint8)
	m.State = NodeStateType(state)
	at = literal(b, at, "\xa3Vsn")
	m.Vsn, at = readBytes(b, at)
	if read != fields {
		return nowhere
	}
	return at
}

func (m *compressed) decode(b []byte) error {
	at := literal(b, 0, "\x82\xa4Algo")
	algo, at := readUint(b, at, math.MaxUint8)
	m.Algo = uint8(algo)
	at = literal(b, at, "\xa3Buf")
	m.Buf, at = readBytes(b, at)
	return orDecodeGeneral(at, b, m)
}

// generalHandle configures go-msgpack for the old specification, whose raw type is used for both text and bytes (W6),
// and for fields in the order of their names. It does not change after this, so all goroutines can use it, and it
// caches what it learned about the message types.
var generalHandle = func() *codec.MsgpackHandle {
	h := new(codec.MsgpackHandle)
	h.Canonical = true
	return h
}()

// appendGeneral appends a message with its type byte.
func appendGeneral(dst []byte, kind messageType, m any) []byte {
	return appendValue(append(dst, byte(kind)), m)
}

func appendValue(dst []byte, m any) []byte {
	var body []byte
	_ = codec.NewEncoderBytes(&body, generalHandle).Encode(m) // never fails for these types
	return append(dst, body...)
}

// orDecodeGeneral completes the decoding of m. end is nowhere if the body has not the usual form.
func orDecodeGeneral[M any](end int, body []byte, m *M) error {
	if end != nowhere {
		return nil
	}
	return decodeGeneral(body, m)
}

// decodeGeneral reads a message in any form that W7 allows. It measures the body first, so that go-msgpack never sees a
// length beyond the end or deeply nested values.
func decodeGeneral[M any](body []byte, m *M) error {
	var zero M
	*m = zero
	n, err := valueSize(body)
	if err != nil {
		return err
	}
	decoded := new(M) // the argument of the codec escapes; the caller's message does not
	if err := codec.NewDecoderBytes(body[:n], generalHandle).Decode(decoded); err != nil {
		return fmt.Errorf("%w: %T: %w", ErrMalformed, zero, err)
	}
	*m = *decoded
	return nil
}

func (m *pushNodeState) alive() alive {
	return alive{Incarnation: m.Incarnation, Node: m.Name, Addr: m.Addr, Port: m.Port, Meta: m.Meta, Vsn: m.Vsn}
}
