package main

// This file tests how the member table shows metadata.

import (
	"encoding/base64"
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
