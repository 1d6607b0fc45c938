package memberlist

// This file tests how the Lamport time is read from Serf's messages. compare/interop/dropin tests
// the same with real agents.

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// serfSample has fields of several types before and after the Lamport time.
type serfSample struct {
	Addr    []byte
	Filters [][]byte
	LTime   uint64
	Name    string
	Timeout time.Duration
}

func encodeSerfSample(kind byte, lamportTime uint64) []byte {
	return appendValue([]byte{kind}, &serfSample{
		Addr: make([]byte, 40), Filters: [][]byte{[]byte("LTime")}, LTime: lamportTime, Name: "LTime", Timeout: time.Second,
	})
}

func TestSerfLamportTimeIsReadFromEventsAndQueries(t *testing.T) {
	for _, lamportTime := range []uint32{1, 200, 70000} {
		require.Equal(t, lamportTime, serfLamportTime(encodeSerfSample(serfUserEventType, uint64(lamportTime))))
		require.Equal(t, lamportTime, serfLamportTime(encodeSerfSample(serfQueryType, uint64(lamportTime))))
	}
	require.Zero(t, serfLamportTime(encodeSerfSample(0, 200)), "a leave intent has no window")
	require.Zero(t, serfLamportTime(encodeSerfSample(serfQueryType, 1<<40)))
}

// Whatever the bytes are, a truncated message has the Lamport time of the whole message, or none.
func FuzzSerfLamportTime(f *testing.F) {
	f.Add(encodeSerfSample(serfQueryType, 70000))
	f.Fuzz(func(t *testing.T, msg []byte) {
		whole := serfLamportTime(msg)
		for end := range min(len(msg), 200) {
			require.Contains(t, []uint32{0, whole}, serfLamportTime(msg[:end]))
		}
	})
}
