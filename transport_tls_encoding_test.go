package memberlist

// This file tests the encoding of the packet frames and hellos of TLSTransport.

import (
	"bytes"
	"io"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
)

// readFrames reads packets from r until an error occurs.
func readFrames(r *frameReader) (packets [][]byte, err error) {
	for {
		if err := r.fill(); err != nil {
			return packets, err
		}
		for packet := r.next(); packet != nil; packet = r.next() {
			packets = append(packets, bytes.Clone(packet))
		}
	}
}

// Packets are read exactly as they were written, however their bytes are split across reads.
func TestTLSFramesSurviveFragmentedReads(t *testing.T) {
	var stream []byte
	var want [][]byte
	for _, size := range []int{1, 0, 2, 1400, frameBufferSize, 3, maxTLSFrameLen, frameBufferSize - tlsFrameHeaderLen, 5} {
		packet := bytes.Repeat([]byte{byte(size)}, size)
		want = append(want, packet)
		stream = appendFrame(stream, packet)
	}
	for name, conn := range map[string]io.Reader{
		"single read":          bytes.NewReader(stream),
		"byte by byte":         iotest.OneByteReader(bytes.NewReader(stream)),
		"half reads":           iotest.HalfReader(bytes.NewReader(stream)),
		"error with last data": iotest.DataErrReader(bytes.NewReader(stream)),
	} {
		packets, err := readFrames(&frameReader{conn: conn})
		require.ErrorIs(t, err, io.EOF, name)
		require.Equal(t, len(want), len(packets), name)
		for i := range want {
			require.True(t, bytes.Equal(want[i], packets[i]), "%s: packet %d", name, i)
		}
	}
}

// The length in a frame header does not cause an allocation before the data has arrived, and an
// idle connection holds only a small buffer.
func TestTLSFrameLengthDoesNotPreallocate(t *testing.T) {
	r := frameReader{conn: bytes.NewReader([]byte{0xff, 0xff, 1, 2, 3})}
	require.NoError(t, r.fill())
	require.Nil(t, r.next())
	requireLen(t, r.buf, 5)
	require.Equal(t, frameBufferSize, cap(r.buf))

	r = frameReader{conn: bytes.NewReader(appendFrame(nil, make([]byte, maxTLSFrameLen)))}
	packets, err := readFrames(&r)
	require.ErrorIs(t, err, io.EOF)
	requireLen(t, packets, 1)
	require.Equal(t, frameBufferSize, cap(r.buf))
}

// For any input, the reader buffers no more than the longest frame needs, and the packets that it
// returns are those that were written.
func FuzzTLSFrames(f *testing.F) {
	f.Add(appendFrame(appendFrame(nil, []byte("one")), nil), 3)
	f.Add([]byte{0xff, 0xff, 0}, 1)
	f.Fuzz(func(t *testing.T, stream []byte, step int) {
		r := frameReader{conn: &chunkedReader{stream, max(1, step)}}
		packets, _ := readFrames(&r)
		if cap(r.buf) > tlsFrameHeaderLen+maxTLSFrameLen {
			t.Fatalf("the reader holds %d bytes", cap(r.buf))
		}
		var again []byte
		for _, p := range packets {
			again = appendFrame(again, p)
		}
		if !bytes.HasPrefix(stream, again) || len(stream)-len(again) > tlsFrameHeaderLen+maxTLSFrameLen {
			t.Fatalf("%x was read as %x", stream, again)
		}
	})
}

// chunkedReader returns at most chunkSize bytes per read.
type chunkedReader struct {
	rest      []byte
	chunkSize int
}

func (r *chunkedReader) Read(b []byte) (int, error) {
	if len(r.rest) == 0 {
		return 0, io.EOF
	}
	n := copy(b[:min(len(b), r.chunkSize)], r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// A hello is either rejected or decoded so that it encodes to exactly the same bytes.
func FuzzTLSHello(f *testing.F) {
	f.Add(tlsHello{kind: helloStream, port: 7946, node: "node"}.appendTo(nil))
	f.Add(tlsHello{v2: true, kind: helloPackets}.appendTo(nil))
	f.Add([]byte{1, 's', 0, 0, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, b []byte) {
		r := bytes.NewReader(b)
		h, err := readHello(r)
		if err != nil {
			return
		}
		if taken := b[:len(b)-r.Len()]; !bytes.Equal(h.appendTo(nil), taken) {
			t.Fatalf("%x was read as %+v", taken, h)
		}
	})
}

func TestTLSHelloRejectsMalformedOrOversized(t *testing.T) {
	for what, b := range map[string][]byte{
		"version": {3, helloPackets, 0, 0, 0, 0},
		"kind":    {helloV1, 'x', 0, 0, 0, 0},
		"packets": {helloV1, helloPackets, 0, 0, 0, 0},
	} {
		_, err := readHello(bytes.NewReader(b))
		require.ErrorIs(t, err, ErrMalformed, what)
	}
	_, err := readHello(bytes.NewReader([]byte{helloV1, helloStream, 0, 0, 0xff, 0xff}))
	require.ErrorIs(t, err, ErrTooLarge)
}
