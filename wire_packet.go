package memberlist

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"time"
)

// framer adds and removes the layers around the messages in packets and streams, as configured. A packet is built from
// the inside out (W2):
//
//	label( encrypt( checksum( compress( message or compound ) ) ) )
//
// A stream has the same layers except the checksum (W3). A wire does not change, so many goroutines can use it.
type framer struct {
	cfg         *Config
	labelHeader []byte // of the label, or nil
	maxFrameLen int    // frame of a stream: maxFrameLen, but less in some tests
	udp         bool   // packets are datagrams, which carry no more than maxDatagramLen

	// spoil, if not nil, overwrites lent memory when the loan ends. Tests set it, to find code that still reads the
	// memory.
	poison func([]byte)
}

// poisonBuffer ends the loan of memory of a packet or a stream.
func (f *framer) poisonBuffer(buf []byte) {
	if f.poison != nil {
		f.poison(buf[:cap(buf)])
	}
}

func newFramer(cfg *Config) *framer {
	return (&framer{cfg: cfg, maxFrameLen: maxFrameLen}).withLabel([]byte(cfg.Label))
}

// withLabel returns a wire with another label, which may be empty.
func (f *framer) withLabel(label []byte) *framer {
	other := *f
	other.labelHeader, _ = AddLabelHeaderToPacket(nil, string(label)) // its length was checked
	return &other
}

// labelBytes returns the label without its header. This is what is authenticated (W29).
func (f *framer) labelBytes() []byte { return f.labelHeader[min(labelPrefixLen, len(f.labelHeader)):] }

// encryptionKeys returns the keys if outgoing traffic is to be encrypted (W32, W33).
func (f *framer) encryptionKeys() []aeadKey {
	if !f.cfg.GossipVerifyOutgoing {
		return nil
	}
	return f.cfg.Keyring.load()
}

// encryptionOverhead returns the maximum number of bytes that encryption adds.
func (f *framer) encryptionOverhead() int {
	return boxLen(boxVersion(f.cfg.ProtocolVersion), 0)
}

// packetSlack is the number of bytes by which a packet may exceed packetSize.
const packetSlack = 7 + targetLen

// packetSize returns the size up to which packets are filled.
func (f *framer) packetSize() int {
	if f.udp {
		return min(f.cfg.UDPBufferSize, maxDatagramLen-packetSlack)
	}
	return f.cfg.UDPBufferSize
}

// maxMessageLen returns the maximum length of a message that is sent alone, in a packet that is longer than others.
// Other transports also get no more than UDP carries, unless their packets are larger anyway.
func (f *framer) maxMessageLen() int {
	limit := max(maxDatagramLen, f.packetSize())
	return max(limit-packetSlack-len(f.labelHeader)-f.encryptionOverhead(), 0)
}

// gossipSpace returns the room for broadcasts in a gossip packet.
func (f *framer) gossipSpace() int { return f.remainingSpace(0, f.cfg.Keyring.load()) }

// broadcastLimit returns the length of the longest user message that fits into a gossip packet.
func (f *framer) broadcastLimit() int {
	return max(min(f.gossipSpace()-userOverhead, maxPartLen-1), 0)
}

// piggybackSpace returns the room for broadcasts in a packet with another message of the given length.
func (f *framer) piggybackSpace(mainLen int) int {
	return f.remainingSpace(mainLen, f.encryptionKeys())
}

func (f *framer) remainingSpace(mainLen int, keys []aeadKey) int {
	const compoundHead = 2
	space := f.packetSize() - compoundHead - len(f.labelHeader) - mainLen
	if len(keys) > 0 {
		space -= f.encryptionOverhead()
	}
	return max(space, 0)
}

// checksumLen is the length of a checksum header: the type byte and the CRC.
const checksumLen = 5

// appendPacket appends the packet with msg, which is a message or a compound. The packet begins with the label, if there
// is one (W39, W43). If dst has enough room, appendPacket allocates nothing. It does not keep dst or msg.
func (f *framer) appendPacket(dst, msg []byte, checksum bool) []byte {
	dst = slices.Grow(dst, len(f.labelHeader)+boxOverhead+paddingBlock+checksumLen+maxCompressedHeaderLen+len(msg))
	dst = append(dst, f.labelHeader...)
	keys := f.encryptionKeys()
	if len(keys) == 0 {
		return f.appendPacketContent(dst, msg, checksum)
	}
	start := len(dst)
	dst = append(dst, boxVersion(f.cfg.ProtocolVersion))
	dst = f.appendPacketContent(dst, msg, checksum)
	return encryptInPlace(dst, start, keys[0], f.labelBytes())
}

// appendPacketContent appends a checksum, if one is wanted (W24), and msg, compressed if that is shorter (W20).
func (f *framer) appendPacketContent(dst, msg []byte, checksum bool) []byte {
	start := len(dst)
	if checksum {
		dst = append(dst, byte(checksumMsg), 0, 0, 0, 0)
	}
	head, shorter := len(dst), false
	if f.cfg.EnableCompression {
		dst, shorter = f.cfg.CompressionAlgorithm.appendCompressed(dst, msg)
	}
	if !shorter || len(msg) > f.decompressionLimit(len(dst)-head) { // the receiver would drop it
		dst = append(dst[:head], msg...)
	}
	if checksum {
		binary.BigEndian.PutUint32(dst[start+1:], crc32.ChecksumIEEE(dst[start+checksumLen:]))
	}
	return dst
}

// Faults that are not logged as errors.
var (
	errChecksum          = newKindError(ErrMalformed, "checksum of packet does not match")
	errTruncatedCompound = newKindError(ErrMalformed, "compound message is truncated")
)

const (
	// maxNesting is the maximum number of nested compounds and compressions (W83).
	maxNesting = 8

	// maxPacketParts limits the parts of all compounds in one packet, good and bad (W83). Nodes send one compound, of
	// at most maxCompoundParts.
	maxPacketParts = 1 << 12

	// basePacketDecompressedLen is the size to which one packet may be decompressed; see wire.packetBudget.
	basePacketDecompressedLen = 1 << 20

	// maxPacketCompressionRatio limits the decompressed size of a packet in relation to its own size. Compression makes gossip five
	// times shorter, and rarely ten times.
	maxPacketCompressionRatio = 16

	// maxPartErrors is the maximum number of bad parts of one packet that are reported.
	maxPartErrors = 8

	// maxRetainedBytes is the maximum size of the buffers that a packetReader keeps.
	maxRetainedBytes = 256 << 10
)

// packetReader splits packets into messages. Each goroutine that receives packets has its own reader, since it reuses
// its memory.
type packetReader struct {
	// partErrors contains the errors of parts of the last packet that were left out.
	partErrors []error

	framer       *framer
	receivedAt   time.Time // time of the packet, if it is known
	lastKey      int       // index of the key that opened the last packet
	plaintext    []byte    // the decrypted packet
	decrypted    bool      // the last packet is in plain
	decompressed []byte    // the decompressed data
	bytesLeft    int       // number of bytes that may still be decompressed, including failures
	partsLeft    int       // number of parts of compounds that are still accepted
	msgs         []message
	target       uint64 // the hash of the name of the node that the packet is for; 0 if it has none
}

// message is one message of a packet: its type byte and its body.
type message []byte

func (m message) kind() messageType { return messageType(m[0]) }

// body returns what follows the type byte.
func (m message) body() []byte { return m[1:] }

// isBroadcast reports whether the message is one that nodes gossip.
func (m message) isBroadcast() bool {
	switch m.kind() {
	case aliveMsg, suspectMsg, deadMsg, userMsg:
		return true
	}
	return false
}

func newPacketReader(f *framer) *packetReader {
	return &packetReader{framer: f}
}

// read splits a packet into its messages. An error means that the whole packet is refused. If only a part is bad, read
// leaves it out and adds its error to r.faults. The messages have the types ping, indirect ping, ack, nack, suspect,
// alive, dead and user. They have the order of the packet, and are not decoded. They are views of buf and of the
// reader's memory, and valid until buf is reused or read is called again.
func (r *packetReader) read(buf []byte) ([]message, error) {
	r.reset()
	r.bytesLeft, r.partsLeft = r.framer.decompressionLimit(len(buf)), maxPacketParts
	content, label, err := splitLabel(buf)
	if err != nil {
		return nil, err
	}
	if err := checkLabel(r.framer.cfg, label, "packet"); err != nil {
		return nil, err
	}
	if content, err = r.decrypt(content, label); err != nil {
		return nil, err
	}
	if content, err = removeChecksum(content); err != nil {
		return nil, err
	}
	if err := r.unpack(content, 0); err != nil {
		return nil, err
	}
	return r.msgs, nil
}

// reset ends the use of the messages of the last packet, and releases the memory that an unusually large packet
// needed.
func (r *packetReader) reset() {
	r.framer.poisonBuffer(r.plaintext)
	r.framer.poisonBuffer(r.decompressed)
	if cap(r.decompressed) > maxRetainedBytes || cap(r.msgs) > maxRetainedMessages || cap(r.plaintext) > maxRetainedBytes {
		r.decompressed, r.msgs, r.plaintext = nil, nil, nil
	}
	r.partErrors, r.decompressed, r.msgs, r.target = r.partErrors[:0], r.decompressed[:0], r.msgs[:0], 0
	r.decrypted = false
}

// inPlace reports whether all messages of the last packet are views of the packet itself.
func (r *packetReader) inPlace() bool { return !r.decrypted && len(r.decompressed) == 0 }

// decompressionLimit returns the number of bytes to which a packet of the given size may be decompressed. It includes all
// parts and levels, even those that fail (W83). For a datagram it is 1 MiB. On transports with larger packets it is
// maxPacketCompressionRatio times the size of the packet, or twice the size of the packets that this node sends, and at most
// maxDecompressedLen (W87).
func (f *framer) decompressionLimit(size int) int {
	configured := 2 * min(f.cfg.UDPBufferSize, maxDecompressedLen)
	return min(max(basePacketDecompressedLen, maxPacketCompressionRatio*min(size, maxDecompressedLen), configured), maxDecompressedLen)
}

// decrypt decrypts a packet if there are keys. A packet that cannot be decrypted is refused, or handled as plain text
// if the configuration allows that (W34). While the label is changed, a packet can be sealed under the one that it has
// (W42).
func (r *packetReader) decrypt(buf, label []byte) ([]byte, error) {
	cfg := r.framer.cfg
	keys := cfg.Keyring.load()
	if len(keys) == 0 {
		return buf, nil
	}
	r.plaintext = slices.Grow(r.plaintext[:0], len(buf))
	plain, keyIndex, err := r.framer.decryptInto(r.plaintext, buf, keys, r.lastKey, r.framer.labelBytes())
	if err != nil && cfg.SkipInboundLabelCheck && string(label) != cfg.Label {
		plain, keyIndex, err = r.framer.decryptInto(r.plaintext, buf, keys, r.lastKey, label)
	}
	switch {
	case err == nil:
		r.lastKey, r.decrypted = keyIndex, true
		keys[keyIndex].usage.packets.record(r.receivedAt)
		return plain, nil
	case cfg.GossipVerifyIncoming:
		return nil, err
	}
	return buf, nil
}

// removeChecksum checks and removes the checksum, if there is one (W26).
func removeChecksum(buf []byte) ([]byte, error) {
	if len(buf) < checksumLen || messageType(buf[0]) != checksumMsg {
		return buf, nil
	}
	rest := buf[checksumLen:]
	want, got := binary.BigEndian.Uint32(buf[1:]), crc32.ChecksumIEEE(rest)
	if want != got {
		return nil, fmt.Errorf("%w: it is %#x, not %#x", errChecksum, got, want)
	}
	return rest, nil
}

// unpack adds the messages in buf, which is inside depth compounds and compressions. The first byte determines the type
// (W4). User messages are used as they are (W15). Types that packets do not carry are refused (W76).
func (r *packetReader) unpack(buf []byte, depth int) error {
	if len(buf) == 0 {
		return newKindError(ErrMalformed, "missing message type byte")
	}
	if depth > maxNesting {
		return newKindError(ErrMalformed, "message is nested too deeply")
	}
	switch kind := messageType(buf[0]); kind {
	case pingMsg, indirectPingMsg, ackMsg, nackMsg, suspectMsg, aliveMsg, deadMsg, userMsg:
		r.msgs = append(r.msgs, message(buf))
		return nil
	case compoundMsg:
		return r.unpackCompound(buf[1:], depth)
	case compressMsg:
		return r.unpackCompressed(buf[1:], depth)
	default:
		return newKindError(ErrMalformed, "msg type (%d) not supported", kind)
	}
}

// unpackCompound unpacks the parts of a compound (W18). A bad part is reported and left out.
func (r *packetReader) unpackCompound(body []byte, depth int) error {
	if len(body) == 0 {
		return newKindError(ErrMalformed, "missing compound length byte")
	}
	n := int(body[0])
	if len(body) < 1+2*n {
		return newKindError(ErrMalformed, "compound is too short for the lengths of its %d parts", n)
	}
	lengths, parts := body[1:1+2*n], body[1+2*n:]
	for i := range n {
		size := int(binary.BigEndian.Uint16(lengths[2*i:]))
		if size > len(parts) {
			r.addPartError(fmt.Errorf("%w: %d of %d parts are missing", errTruncatedCompound, n-i, n))
			return nil
		}
		if r.partsLeft == 0 {
			r.addPartError(newKindError(ErrTooLarge, "packet has more than %d parts", maxPacketParts))
			return nil
		}
		r.partsLeft--
		if err := r.unpack(parts[:size:size], depth+1); err != nil {
			r.addPartError(err)
		}
		parts = parts[size:]
	}
	if len(parts) == targetLen {
		r.target = binary.BigEndian.Uint64(parts)
	}
	return nil
}

// unpackCompressed unpacks the content of a compressed message (W22). Nested ones share one buffer and one budget. The
// output of a failed attempt also counts, so that bad data costs no more than good data.
func (r *packetReader) unpackCompressed(body []byte, depth int) error {
	var m compressed
	if err := m.decode(body); err != nil {
		return err
	}
	start := len(r.decompressed)
	var err error
	r.decompressed, err = m.decompress(growUnbudgeted, r.decompressed, r.bytesLeft)
	r.bytesLeft -= len(r.decompressed) - start
	if err != nil {
		return err
	}
	return r.unpack(slices.Clip(r.decompressed[start:]), depth+1)
}

func (r *packetReader) addPartError(err error) {
	if len(r.partErrors) < maxPartErrors {
		r.partErrors = append(r.partErrors, err)
	}
}

const (
	// maxCompoundParts is the maximum number of parts of a compound (W17, W80).
	maxCompoundParts = 255

	// maxPartLen is the maximum length of a part (W16).
	maxPartLen = 65535
)

// appendCompound appends a compound of the messages (W16). There are at most maxCompoundParts, and none is longer than
// maxPartLen.
func appendCompound(dst []byte, msgs [][]byte) []byte {
	dst = append(dst, byte(compoundMsg), byte(len(msgs)))
	for _, msg := range msgs {
		dst = append(dst, byte(len(msg)>>8), byte(len(msg)))
	}
	for _, msg := range msgs {
		dst = append(dst, msg...)
	}
	return dst
}

// targetLen is the length of the hash that appendTarget adds.
const targetLen = 8

// appendTarget adds the hash of the receiver's name to a compound (W16). Another cluster may have the address of a
// former member by now, and must not learn of this one.
func appendTarget(compound []byte, name string) []byte {
	if name == "" {
		return compound
	}
	return binary.BigEndian.AppendUint64(compound, hashName(name))
}

// numFirstPacketParts returns how many of the messages go into the first packet: as many as a compound can have (W17, W80). A
// message that is too long to be a part is sent alone, without a compound; as a part it would be cut. There must be at
// least one message.
func numFirstPacketParts(msgs [][]byte) int {
	limit := min(len(msgs), maxCompoundParts)
	for i, msg := range msgs[:limit] {
		if len(msg) > maxPartLen {
			return max(i, 1)
		}
	}
	return limit
}

// maxRetainedMessages is the number of messages for which a handler keeps memory: a few times as many as nodes put into one
// packet.
const maxRetainedMessages = 1024

// A label separates clusters: everything that a node sends begins with it (W38).

// LabelMaxSize is the maximum length of a label in bytes.
const LabelMaxSize = 255

// labelPrefixLen is the length of a label header without the label: the type byte and the length.
const labelPrefixLen = 2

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

// RemoveLabelHeaderFromPacket returns the label of a packet and the rest, which is a part of buf. Without a label it
// returns buf and an empty label. A label header that is truncated or empty is an error ([ErrMalformed]). It exists for
// compatibility.
func RemoveLabelHeaderFromPacket(buf []byte) (newBuf []byte, label string, err error) {
	rest, found, err := splitLabel(buf)
	return rest, string(found), err
}

// splitLabel is RemoveLabelHeaderFromPacket, but does not copy the label. Without a header the label is nil (W40).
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

// Packets are built and sealed on the goroutine that sends them. Only the write is deferred, and only on transports that
// may block.

// compoundOverhead is the overhead of a message in a compound: its length.
const compoundOverhead = 2

// userOverhead is compoundOverhead and the type byte of a user message.
const userOverhead = 3

// maxDatagramLen is the longest packet that UDP carries over IPv4.
const maxDatagramLen = 65507
