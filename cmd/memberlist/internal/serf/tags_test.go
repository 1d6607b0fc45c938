package serf

// This file tests the decoding of Serf's tags.

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

func TestMetaDecodesTagsOfAllSizes(t *testing.T) {
	require.Empty(t, FormatMeta(serfMeta(t, nil)))
	tags := make(map[string]string)
	for i := range 20 {
		got, ok := parseTags(serfMeta(t, tags))
		require.True(t, ok)
		require.Equal(t, tags, got)
		tags[fmt.Sprint(i)] = strings.Repeat("v", 16*i)
	}
}

func TestMetaShowsInvalidTagsUndecoded(t *testing.T) {
	for name, meta := range map[string]string{
		"no prefix":       "\x81\xa1k\xa1v",
		"only the prefix": "\xff",
		"truncated":       "\xff\x81\xa1k\xda\xff\xffv",
		"missing pairs":   "\xff\xde\xff\xff",
		"trailing bytes":  "\xff\x81\xa1k\xa1vx",
		"repeated key":    "\xff\x82\xa1k\xa1v\xa1k\xa1w",
		"nested map":      "\xff\x81\xa1k\x80",
		"too large":       string(serfMeta(t, map[string]string{"k": strings.Repeat("v", maxTagsSize)})),
	} {
		require.Equal(t, text.Printable(meta), FormatMeta([]byte(meta)), name)
	}
}

// The text is always safe to print, and decoded tags are the ones that Serf's library decodes.
func FuzzSerfTags(f *testing.F) {
	f.Add(serfMeta(f, map[string]string{"role": "a,\x1b", "id": strings.Repeat("0", 36)}))
	f.Add([]byte("\xff\xde\x00\x01\xd9\x01k\xa0"))
	f.Fuzz(func(t *testing.T, meta []byte) {
		formatted := FormatMeta(meta)
		require.Equal(t, text.Printable(formatted), formatted)
		if tags, ok := parseTags(meta); ok {
			var want map[string]string
			require.NoError(t, codec.NewDecoderBytes(meta[1:], new(codec.MsgpackHandle)).Decode(&want))
			require.True(t, maps.Equal(want, tags))
		}
	})
}

// serfMeta encodes tags with the library and the options that Serf uses.
func serfMeta(t testing.TB, tags map[string]string) []byte {
	var encoded []byte
	require.NoError(t, codec.NewEncoderBytes(&encoded, new(codec.MsgpackHandle)).Encode(tags))
	return append([]byte{0xff}, encoded...)
}
