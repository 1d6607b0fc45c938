package client

// This file sends pings on streams, where the ack to a packet would need a connection to this host.

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"time"

	"github.com/memberlist/memberlist"
)

// The message types that a ping on a stream involves (W5).
const (
	pingType       byte = 0
	ackType        byte = 2
	compressedType byte = 9
	encryptedType  byte = 10
)

// maxAckSize limits how much of the response to a ping is read, in bytes.
const maxAckSize = 1 << 10

// streamPinger sends each ping on a stream of an application's transport, like a TCP fallback ping
// (W59).
type streamPinger struct{ client *Client }

// PingContext returns the time from sending a ping on an open stream until the ack arrives.
func (p streamPinger) PingContext(ctx context.Context, name string, addr net.Addr) (time.Duration, error) {
	options, err := p.client.peekOptions(Request{Name: name})
	if err != nil {
		return 0, err
	}
	return p.client.pingOnStream(ctx, name, func(ctx context.Context) (net.Conn, error) {
		return options.Dial(ctx, addr.String())
	})
}

func (streamPinger) Shutdown() error { return nil }

// pingOnStream pings the named node on the stream that open returns, with the client's label and
// keys. The result does not include the time to open the stream.
func (c *Client) pingOnStream(
	ctx context.Context, name string, open func(context.Context) (net.Conn, error),
) (time.Duration, error) {
	ring, err := c.loadKeys()
	if err != nil {
		return 0, err
	}
	keys := ring.GetKeys()
	ping := encodePing(name)
	if len(keys) > 0 {
		if ping, err = sealFrame(ping, keys[0], c.options.Label); err != nil {
			return 0, err
		}
	}
	if ping, err = memberlist.AddLabelHeaderToPacket(ping, c.options.Label); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, c.options.Timeout)
	defer cancel()
	conn, err := open(ctx)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	defer interruptWhenDone(ctx, conn)()
	sentAt := time.Now()
	if len(keys) > 0 {
		err = exchangeEncryptedPing(conn, ping, keys, c.options.Label)
	} else {
		err = exchangePing(conn, ping)
	}
	return time.Since(sentAt), err
}

// encodePing returns a ping for the named node. Any node acks a ping with an empty name. It does
// not need a sequence number, because it is alone on its stream.
func encodePing(name string) []byte {
	const mapWithNode = "\x81\xa4Node"
	const msgpackStr32 = 0xdb
	ping := append([]byte{pingType}, mapWithNode...)
	ping = append(ping, msgpackStr32)
	ping = binary.BigEndian.AppendUint32(ping, uint32(len(name)))
	return append(ping, name...)
}

// exchangePing sends a ping and waits for the ack. It returns io.EOF if the node closes the stream
// instead, as it does if the name or the label is not its own.
func exchangePing(conn net.Conn, ping []byte) error {
	if _, err := conn.Write(ping); err != nil {
		return err
	}
	return readAck(conn)
}

// exchangeEncryptedPing is exchangePing for a ping that sealFrame has encrypted.
func exchangeEncryptedPing(conn net.Conn, ping []byte, keys [][]byte, label string) error {
	if _, err := conn.Write(ping); err != nil {
		return err
	}
	response, err := readFrame(conn, keys, label)
	if err != nil {
		return err
	}
	return readAck(bytes.NewReader(response))
}

// readAck reads the response to a ping. A node that could decrypt the ping, or does not use keys,
// does not send any other response (W48), so the type of the message is enough to recognize the ack.
func readAck(r io.Reader) error {
	response := make([]byte, maxAckSize)
	n, err := io.ReadAtLeast(r, response, 1)
	if err != nil {
		return err
	}
	if response[0] != ackType && response[0] != compressedType {
		return &memberlist.UnknownProtocolError{Prefix: string(response[:min(n, 16)])}
	}
	return nil
}
