package client

// This file tests the chunks of ckit's streams, and the check that precedes them.

import (
	"bytes"
	"io"
	"net"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
)

func TestCheckWebServerAcceptsOnlyHTTPOrClose(t *testing.T) {
	for response, want := range map[string]error{
		"HTTP/1.1 400 Bad Request\r\n\r\n": nil,
		"":                                 nil, // the server speaks only HTTP/2
		"SSH-2.0-x\r\n":                    ErrNotCkit,
		"no":                               ErrNotCkit,
	} {
		conn, server := net.Pipe()
		go func() {
			defer server.Close()
			_, _ = server.Read(make([]byte, 1<<10))
			_, _ = io.WriteString(server, response)
		}()
		require.ErrorIs(t, checkWebServer(conn), want, "%q", response)
		require.NoError(t, conn.Close())
	}
}

func TestChunkReaderDecodesBothForms(t *testing.T) {
	for input, want := range map[string]struct {
		data string
		err  error
	}{
		"": {},
		"\xcc\x00\x02ab\xcc\x00\x00\xcd\x00\x00\x00\x01c": {data: "abc"},
		"\xcc\x00\x01a\xcc":      {"a", io.ErrUnexpectedEOF},
		"\xcd\x00\x00":           {"", io.ErrUnexpectedEOF},
		"\xcd\xff\xff\xff\xffab": {"ab", io.ErrUnexpectedEOF},
		"<html>":                 {"", ErrNotCkit},
	} {
		data, err := io.ReadAll(&chunkReader{src: strings.NewReader(input)})
		require.Equal(t, want.data, string(data), "%q", input)
		require.ErrorIs(t, err, want.err, "%q", input)
	}
}

// The result does not depend on how the input arrives, is never longer than the input, and any data
// survives being sent in chunks.
func FuzzChunkReader(f *testing.F) {
	f.Add([]byte("\xcc\x00\x02ab\xcd\x00\x00\x00\x01c"))
	f.Add([]byte("\xcd\xff\xff\xff\xffab"))
	f.Add(make([]byte, 1<<16+1))
	f.Fuzz(func(t *testing.T, input []byte) {
		data, err := io.ReadAll(&chunkReader{src: bytes.NewReader(input)})
		require.LessOrEqual(t, len(data), len(input))
		slowData, slowErr := io.ReadAll(&chunkReader{src: iotest.DataErrReader(iotest.OneByteReader(bytes.NewReader(input)))})
		require.Equal(t, data, slowData)
		require.Equal(t, err, slowErr)

		data, err = io.ReadAll(&chunkReader{src: bytes.NewReader(appendChunks(nil, input))})
		require.NoError(t, err)
		require.Equal(t, string(input), string(data))
	})
}
