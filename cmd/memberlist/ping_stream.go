package main

// This file sends the pings of ping and doctor on streams, for an application's transport.

import (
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
)

// maxAckSize limits how much of the response to a ping is read, in bytes.
const maxAckSize = 1 << 10

// streamPinger sends each ping on a stream of its own, like a TCP fallback ping (W59).
type streamPinger struct{ *command }

// PingContext returns the time from sending a ping on an open stream until the ack arrives.
func (p streamPinger) PingContext(ctx context.Context, name string, addr net.Addr) (time.Duration, error) {
	options, err := p.peekOptions(name, nil, p.dial)
	if err != nil {
		return 0, err
	}
	ping, err := memberlist.AddLabelHeaderToPacket(encodePing(name), p.label)
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	conn, err := options.Dial(ctx, addr.String())
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	defer interruptWhenDone(ctx, conn)()
	sentAt := time.Now()
	if err := exchangePing(conn, ping); err != nil {
		return 0, err
	}
	return time.Since(sentAt), nil
}

func (streamPinger) Shutdown() error { return nil }

// encodePing returns a ping for the named node. Any node acks a ping with an empty name. It does
// not need a sequence number, because it is alone on its stream.
func encodePing(name string) []byte {
	const mapWithNode = "\x81\xa4Node"
	ping := append([]byte{pingType}, mapWithNode...)
	ping = append(ping, msgpackStr32)
	ping = binary.BigEndian.AppendUint32(ping, uint32(len(name)))
	return append(ping, name...)
}

// exchangePing sends a ping and waits for the ack. It returns io.EOF if the node closes the stream
// instead, as it does if the name or the label is not its own. A node without keys does not send
// any other response (W48), so the type of the message is enough to recognize the ack.
func exchangePing(conn net.Conn, ping []byte) error {
	if _, err := conn.Write(ping); err != nil {
		return err
	}
	response := make([]byte, maxAckSize)
	n, err := io.ReadAtLeast(conn, response, 1)
	if err != nil {
		return err
	}
	if response[0] != ackType && response[0] != compressedType {
		return &memberlist.UnknownProtocolError{Prefix: string(response[:min(n, 16)])}
	}
	return nil
}
