package tls

// This file creates the transports that are compared.

import (
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"strconv"
	"sync"
	"time"

	kitlog "github.com/go-kit/log"
	dskit "github.com/grafana/dskit/kv/memberlist"
	theirs "github.com/hashicorp/memberlist"
	"github.com/prometheus/alertmanager/cluster"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/config"
	"github.com/prometheus/exporter-toolkit/web"

	"github.com/memberlist/memberlist"
)

// Kind is a transport implementation to measure.
type Kind struct {
	Name string
	Open func(f *Files) (memberlist.Transport, error)
}

// Kinds lists the transports to measure, beginning with this library's.
var Kinds = []Kind{
	{"This library", openOurs},
	{"Alertmanager", openAlertmanager},
	{"dskit", openDskit},
	{"Bare connection", openBare},
}

// Rounds returns the number of rounds to measure: few for a transport that opens a connection for
// each packet, and many otherwise.
func (k Kind) Rounds(many, few int) int {
	if k.Name == "dskit" {
		return few
	}
	return many
}

func openOurs(f *Files) (memberlist.Transport, error) {
	get, err := memberlist.TLSFiles(f.Cert, f.Key, f.CA)
	if err != nil {
		return nil, err
	}
	return memberlist.NewTLSTransport(&memberlist.TLSTransportConfig{
		BindAddr: "127.0.0.1",
		GetTLS:   get,
		Logger:   log.New(io.Discard, "", 0),
	})
}

func openAlertmanager(f *Files) (memberlist.Transport, error) {
	t, err := cluster.NewTLSTransport(context.Background(), slog.New(slog.DiscardHandler), prometheus.NewRegistry(), "127.0.0.1", 0,
		&cluster.TLSTransportConfig{
			TLSServerConfig: &web.TLSConfig{
				TLSCertPath: f.Cert, TLSKeyPath: f.Key, ClientAuth: "RequireAndVerifyClientCert", ClientCAs: f.CA,
			},
			TLSClientConfig: &config.TLSConfig{CAFile: f.CA, CertFile: f.Cert, KeyFile: f.Key},
		})
	if err != nil {
		return nil, err
	}
	return adapt(t), nil
}

// openDskit opens dskit's transport. It does not verify client certificates, because dskit has no
// setting for that.
func openDskit(f *Files) (memberlist.Transport, error) {
	c := dskit.TCPTransportConfig{
		BindAddrs:            []string{"127.0.0.1"},
		PacketDialTimeout:    2 * time.Second, // the defaults of its flags
		PacketWriteTimeout:   5 * time.Second,
		MaxConcurrentWrites:  3,
		AcquireWriterTimeout: 250 * time.Millisecond,
		TLSEnabled:           true,
	}
	c.TLS.CertPath, c.TLS.KeyPath, c.TLS.CAPath = f.Cert, f.Key, f.CA
	t, err := dskit.NewTCPTransport(c, kitlog.NewNopLogger(), prometheus.NewRegistry())
	if err != nil {
		return nil, err
	}
	return adapt(t), nil
}

// adapted wraps a hashicorp/memberlist transport for use with this library. Each packet passes
// through one extra channel.
type adapted struct {
	theirs.Transport
	packets chan *memberlist.Packet
	done    chan struct{}
	once    sync.Once
}

func adapt(t theirs.Transport) *adapted {
	a := &adapted{Transport: t, packets: make(chan *memberlist.Packet), done: make(chan struct{})}
	go a.forward()
	return a
}

func (a *adapted) forward() {
	for {
		select {
		case p := <-a.Transport.PacketCh():
			select {
			case a.packets <- (*memberlist.Packet)(p):
			case <-a.done:
			}
		case <-a.done:
			return
		}
	}
}

func (a *adapted) PacketCh() <-chan *memberlist.Packet { return a.packets }

func (a *adapted) Shutdown() error {
	defer a.once.Do(func() { close(a.done) }) // the transport may be blocked on its packet channel
	return a.Transport.Shutdown()
}

// Address returns the address at which a transport can be reached.
func Address(t memberlist.Transport) (string, error) {
	ip, port, err := t.FinalAdvertiseAddr("", 0)
	if err != nil {
		return "", fmt.Errorf("no address: %w", err)
	}
	return net.JoinHostPort(ip.String(), strconv.Itoa(port)), nil
}
