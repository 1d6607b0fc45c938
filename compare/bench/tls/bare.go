package tls

// This file implements a minimal TLS transport as a baseline.

import (
	"bufio"
	cryptotls "crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/memberlist/memberlist"
)

// bare is the simplest possible TLS transport, so it approximates the lowest cost on this machine.
// It keeps one connection to each node. The sender writes each length-prefixed packet directly, and
// one goroutine per connection reads them. It has no other features: a node that stops reading
// blocks all senders.
type bare struct {
	net.Listener
	config  *cryptotls.Config
	packets chan *memberlist.Packet
	done    chan struct{}

	mu    sync.Mutex
	conns map[string]net.Conn
}

func openBare(f *Files) (memberlist.Transport, error) {
	config, err := f.config()
	if err != nil {
		return nil, err
	}
	l, err := cryptotls.Listen("tcp", "127.0.0.1:0", config)
	if err != nil {
		return nil, err
	}
	t := &bare{
		Listener: l, config: config,
		packets: make(chan *memberlist.Packet), done: make(chan struct{}), conns: make(map[string]net.Conn),
	}
	go t.accept()
	return t, nil
}

// config returns a TLS configuration that works for both ends of a connection.
func (f *Files) config() (*cryptotls.Config, error) {
	cert, err := cryptotls.LoadX509KeyPair(f.Cert, f.Key)
	if err != nil {
		return nil, err
	}
	authority, err := os.ReadFile(f.CA)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(authority)
	return &cryptotls.Config{
		Certificates: []cryptotls.Certificate{cert},
		RootCAs:      pool,
		ClientCAs:    pool,
		ClientAuth:   cryptotls.RequireAndVerifyClientCert,
	}, nil
}

func (t *bare) accept() {
	for {
		conn, err := t.Accept()
		if err != nil {
			return
		}
		go t.read(conn)
	}
}

func (t *bare) read(conn net.Conn) {
	defer conn.Close()
	r := bufio.NewReader(conn)
	for {
		var length [2]byte
		if _, err := io.ReadFull(r, length[:]); err != nil {
			return
		}
		packet := make([]byte, binary.BigEndian.Uint16(length[:]))
		if _, err := io.ReadFull(r, packet); err != nil {
			return
		}
		select {
		case t.packets <- &memberlist.Packet{Buf: packet, From: conn.RemoteAddr(), Timestamp: time.Now()}:
		case <-t.done:
			return
		}
	}
}

func (t *bare) WriteTo(b []byte, addr string) (time.Time, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	conn := t.conns[addr]
	if conn == nil {
		var err error
		if conn, err = cryptotls.Dial("tcp", addr, t.config); err != nil {
			return time.Time{}, err
		}
		t.conns[addr] = conn
	}
	frame := binary.BigEndian.AppendUint16(make([]byte, 0, 2+len(b)), uint16(len(b)))
	_, err := conn.Write(append(frame, b...))
	return time.Now(), err
}

func (t *bare) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	addr := t.Addr().(*net.TCPAddr)
	return addr.IP, addr.Port, nil
}

func (t *bare) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *bare) StreamCh() <-chan net.Conn           { return nil }

func (t *bare) DialTimeout(string, time.Duration) (net.Conn, error) {
	return nil, errors.New("packets only")
}

func (t *bare) Shutdown() error {
	close(t.done)
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, conn := range t.conns {
		_ = conn.Close()
	}
	return t.Close()
}
