package main

// This file tests how the member table shows metadata.

import (
	"encoding/base64"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// serfMeta encodes tags with the library and the options that Serf uses.
func serfMeta(t testing.TB, tags map[string]string) []byte {
	var encoded []byte
	require.NoError(t, codec.NewEncoderBytes(&encoded, new(codec.MsgpackHandle)).Encode(tags))
	return append([]byte{0xff}, encoded...)
}

func TestMetaShowsSerfTagsOnlyInTable(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		meta := serfMeta(t, map[string]string{"role": "web", "dc": "\x1b[2J\t", "list": "a,b=c", "segment": ""})
		addr := n.startNode("a", func(cfg *memberlist.Config) { cfg.Delegate = metaDelegate(meta) }).LocalNode().Address()
		out, _, _ := n.runCLI("members", addr)
		require.Contains(t, out, ` dc=\x1b[2J\t,list="a,b=c",role=web,segment=`+"\n")
		out, _, _ = n.runCLI("members", "-json", addr)
		require.Contains(t, out, base64.StdEncoding.EncodeToString(meta))
	})
}

func TestMetaDecodesTagsOfAllSizes(t *testing.T) {
	require.Empty(t, metaText(serfMeta(t, nil)))
	tags := make(map[string]string)
	for i := range 20 {
		got, ok := parseSerfTags(serfMeta(t, tags))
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
		"too large":       string(serfMeta(t, map[string]string{"k": strings.Repeat("v", maxSerfTagsSize)})),
	} {
		require.Equal(t, printable(meta), metaText([]byte(meta)), name)
	}
}

// The text is always safe to print, and decoded tags are the ones that Serf's library decodes.
func FuzzSerfTags(f *testing.F) {
	f.Add(serfMeta(f, map[string]string{"role": "a,\x1b", "id": strings.Repeat("0", 36)}))
	f.Add([]byte("\xff\xde\x00\x01\xd9\x01k\xa0"))
	f.Fuzz(func(t *testing.T, meta []byte) {
		text := metaText(meta)
		require.Equal(t, printable(text), text)
		if tags, ok := parseSerfTags(meta); ok {
			var want map[string]string
			require.NoError(t, codec.NewDecoderBytes(meta[1:], new(codec.MsgpackHandle)).Decode(&want))
			require.True(t, maps.Equal(want, tags))
		}
	})
}
