package client

// This file implements the streams of ckit. A stream is an HTTP/2 request, whose two bodies carry
// the two directions as sequences of chunks.

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/url"
	"slices"
)

const (
	http2Protocol   = "h2" // in ALPN
	ckitStreamPath  = "/api/v1/ckit/transport/stream"
	ckitContentType = "application/x.ckit"

	// maxCkitHeaderBytes limits the header of a response.
	maxCkitHeaderBytes = 64 << 10
)

// A chunk begins with one of these bytes, which the big-endian length of its data follows.
const (
	ckitShortChunk = 0xcc // the length takes 2 bytes
	ckitLongChunk  = 0xcd // the length takes 4 bytes
)

// ckitStream is a stream in an HTTP/2 request, which has a connection to itself.
type ckitStream struct {
	net.Conn
	request  *io.PipeWriter
	response chunkReader
}

// dialCkit opens a stream to the ckit node at addr. Some versions of Alloy speak HTTP/2 over TLS
// without offering it in ALPN. Their handshake then looks like Alertmanager's, so the first
// connection to such a peer is used for checkWebServer.
func (d *streamDialer) dialCkit(ctx context.Context, addr string) (net.Conn, error) {
	_, isChecked := d.checkedAddrs.Load(addr)
	needsCheck := false
	conn, err := d.connect(ctx, addr, func(conn net.Conn) (net.Conn, error) {
		needsCheck = d.tls != nil && !isChecked && !negotiatedHTTP2(conn)
		if needsCheck {
			return conn, checkWebServer(conn)
		}
		return openCkitStream(ctx, conn, addr)
	})
	if err != nil || !needsCheck {
		return conn, err
	}
	_ = conn.(*tls.Conn).NetConn().Close() // without a closing alert, whose write could block
	d.checkedAddrs.Store(addr, true)
	return d.dialCkit(ctx, addr)
}

// negotiatedHTTP2 reports whether conn is a TLS connection whose peer selected HTTP/2 in ALPN.
func negotiatedHTTP2(conn net.Conn) bool {
	secure, ok := conn.(*tls.Conn)
	return ok && secure.ConnectionState().NegotiatedProtocol == http2Protocol
}

// checkWebServer makes sure that a TLS peer is not Alertmanager, which would read the first four
// bytes of HTTP/2 as a length of 542 MB, and allocate them. It sends a malformed request that
// begins with a length of 2,570 bytes, for which Alertmanager keeps waiting. A web server responds
// with an error or, if it speaks only HTTP/2, closes the connection.
func checkWebServer(conn net.Conn) error {
	// The request is longer than the preface of HTTP/2, which a server may wait for.
	const request = "\n\n\x00\x00 memberlist checks for a web server\n"
	const statusPrefix = "HTTP/"
	response := make([]byte, len(statusPrefix))
	_, err := io.WriteString(conn, request)
	if err == nil {
		_, err = io.ReadFull(conn, response)
	}
	switch {
	case IsClosedByPeer(err):
		return nil
	case IsTLSAlert(err):
		return fmt.Errorf("TLS connection failed: %w", err)
	case errors.Is(err, io.ErrUnexpectedEOF), err == nil && string(response) != statusPrefix:
		return fmt.Errorf("%w: it is not a web server", ErrNotCkit)
	}
	return err
}

// openCkitStream starts a request on conn, and waits for the header of the response. The stream
// ends with ctx.
func openCkitStream(ctx context.Context, conn net.Conn, addr string) (net.Conn, error) {
	target := url.URL{Scheme: "http", Host: addr, Path: ckitStreamPath}
	var protocols http.Protocols
	if negotiatedHTTP2(conn) {
		target.Scheme = "https"
		protocols.SetHTTP2(true)
	} else {
		protocols.SetUnencryptedHTTP2(true) // with prior knowledge, also if conn uses TLS
	}
	body, writer := io.Pipe()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, target.String(), body)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", ckitContentType)
	// The client waits for a pending read of the body before it reports a failure.
	context.AfterFunc(ctx, func() { _ = writer.CloseWithError(ctx.Err()) })

	response, err := singleConnClient(conn, protocols).RoundTrip(request)
	switch {
	case IsTLSAlert(err):
		return nil, fmt.Errorf("TLS connection failed: %w", err)
	case err != nil:
		return nil, fmt.Errorf("%w: the HTTP/2 request failed: %w", ErrNotCkit, err)
	case response.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("%w: the web server responded with status %d", ErrNotCkit, response.StatusCode)
	}
	return &ckitStream{Conn: conn, request: writer, response: chunkReader{src: response.Body}}, nil
}

// singleConnClient returns an HTTP client that uses conn, and fails if it needs another connection.
func singleConnClient(conn net.Conn, protocols http.Protocols) *http.Transport {
	unused := make(chan net.Conn, 1)
	unused <- conn
	close(unused)
	dial := func(context.Context, string, string) (net.Conn, error) {
		if conn, ok := <-unused; ok {
			return conn, nil
		}
		return nil, net.ErrClosed
	}
	return &http.Transport{
		DialContext: dial, DialTLSContext: dial, Protocols: &protocols,
		DisableCompression: true, MaxResponseHeaderBytes: maxCkitHeaderBytes,
	}
}

func (s *ckitStream) Read(b []byte) (int, error) { return s.response.Read(b) }

func (s *ckitStream) Write(b []byte) (int, error) {
	if _, err := s.request.Write(appendChunks(nil, b)); err != nil {
		return 0, err
	}
	return len(b), nil
}

func (s *ckitStream) Close() error {
	_ = s.request.Close()
	return s.Conn.Close()
}

// appendChunks appends data as short chunks.
func appendChunks(dst, data []byte) []byte {
	for chunk := range slices.Chunk(data, math.MaxUint16) {
		dst = append(dst, ckitShortChunk)
		dst = binary.BigEndian.AppendUint16(dst, uint16(len(chunk)))
		dst = append(dst, chunk...)
	}
	return dst
}

// chunkReader returns the data in a sequence of chunks. It does not buffer any, so the length of a
// chunk cannot make it allocate memory. Peek limits how much it reads in total.
type chunkReader struct {
	src       io.Reader
	numUnread uint32 // bytes left in the current chunk
}

func (r *chunkReader) Read(b []byte) (int, error) {
	for r.numUnread == 0 {
		if err := r.readHeader(); err != nil {
			return 0, err
		}
	}
	n, err := r.src.Read(b[:min(uint64(len(b)), uint64(r.numUnread))])
	r.numUnread -= uint32(n)
	if errors.Is(err, io.EOF) && r.numUnread > 0 {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// readHeader reads the header of the next chunk. It returns io.EOF if there is none.
func (r *chunkReader) readHeader() error {
	var kind [1]byte
	if _, err := io.ReadFull(r.src, kind[:]); err != nil {
		return err
	}
	var length [4]byte
	var sent []byte // the part of length that the header contains
	switch kind[0] {
	case ckitShortChunk:
		sent = length[2:]
	case ckitLongChunk:
		sent = length[:]
	default:
		return fmt.Errorf("%w: a chunk of its response begins with %#02x", ErrNotCkit, kind[0])
	}
	if _, err := io.ReadFull(r.src, sent); errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	} else if err != nil {
		return err
	}
	r.numUnread = binary.BigEndian.Uint32(length[:])
	return nil
}
