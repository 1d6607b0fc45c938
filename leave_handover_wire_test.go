package memberlist

// This file tests the encoding of handover requests, message lists and receipts.

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestHandoverRequestIsPingWithExtraField(t *testing.T) {
	request := handoverRequest{ackDelay: time.Second, messagesLen: 2, stateLen: 3}
	msg := message(request.encode(&ping{SeqNo: 7, Node: borrow("b")}))
	require.Equal(t, "\x00\x83\xa8Handover\xa4\xe8\x07\x02\x03\xa4Node\xa1b\xa5SeqNo\x07", string(msg))
	var p ping
	require.NoError(t, p.decode(msg.body()))
	require.EqualValues(t, 7, p.SeqNo)
	require.Empty(t, message(p.appendTo(nil)).handoverField())
}

func TestHandoverRequestRejectsInvalidValues(t *testing.T) {
	for name, value := range map[string][]byte{
		"truncated":     {0, 0},
		"short digest":  {0, 0, 0, 1},
		"long delay":    append(binary.AppendUvarint(nil, 60_001), 0, 0),
		"long messages": append(binary.AppendUvarint([]byte{0}, maxUserMessage+1), 0),
		"long state":    binary.AppendUvarint([]byte{0, 0}, 1<<63),
	} {
		_, err := decodeHandoverRequest(value)
		require.ErrorIs(t, err, ErrMalformed, name)
	}
}

func TestHandoverReceiptDiffersFromOtherPayloads(t *testing.T) {
	require.Equal(t, receiptLegacy, receiptOf(nil))
	require.Equal(t, receiptLegacy, receiptOf([]byte("coordinat\x01")))
	require.Equal(t, receiptAccepted, receiptOf([]byte("\x00handover\x01")))
	require.Equal(t, receiptDeclined, receiptOf([]byte("\x00handover\x09")))
}

func FuzzHandover(f *testing.F) {
	f.Add(handoverRequest{stateDigest: digestOfState(nil)}.encode(&ping{})[1:], []byte("\x01a\x00"))
	f.Add([]byte("\x81\xa8Handover\xa9"), []byte("\x05a"))
	f.Fuzz(func(t *testing.T, body, list []byte) {
		msg := append(message{byte(pingMsg)}, body...)
		if request, err := decodeHandoverRequest(msg.handoverField()); err == nil {
			again, err := decodeHandoverRequest(message(request.encode(&ping{})).handoverField())
			require.NoError(t, err)
			require.Equal(t, request, again)
		}
		if messageList(list).isValid() {
			require.True(t, messageList(list).add(body).isValid())
		}
	})
}
