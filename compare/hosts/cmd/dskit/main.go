// Command dskit runs dskit's key-value store with its default settings, and writes a heartbeat
// every five seconds. See package agent.
package main

import (
	"context"
	"html/template"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/go-kit/log"
	"github.com/go-kit/log/level"
	"github.com/grafana/dskit/crypto/tls"
	"github.com/grafana/dskit/flagext"
	"github.com/grafana/dskit/kv/codec"
	"github.com/grafana/dskit/kv/memberlist"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/memberlist/memberlist/compare/hosts/agent"
)

const heartbeatInterval = 5 * time.Second

func main() { agent.Main(start) }

type node struct {
	store  *memberlist.KV
	status http.Handler // lists the members, which the store does not expose otherwise
	joined bool
}

func start(name string, addr netip.AddrPort, logger log.Logger) (agent.Node, error) {
	var config memberlist.KVConfig
	flagext.DefaultValues(&config)
	config.NodeName = name // dskit appends a random suffix, so a restarted node has a new name
	config.TCPTransport.BindAddrs = []string{addr.Addr().String()}
	config.TCPTransport.BindPort = int(addr.Port())
	config.ClusterLabel = os.Getenv(agent.LabelVariable)
	if pem := os.Getenv(agent.PEMVariable); pem != "" {
		config.TCPTransport.TLSEnabled = true
		config.TCPTransport.TLS = tls.ClientConfig{CertPath: pem, KeyPath: pem, CAPath: pem, ServerName: agent.TLSName}
	}
	config.Codecs = []codec.Codec{heartbeatCodec{}}
	service := memberlist.NewKVInitService(&config, logger, nil, prometheus.NewRegistry())
	store, err := service.GetMemberlistKV()
	if err != nil {
		return nil, err
	}
	if err := store.AwaitRunning(context.Background()); err != nil {
		return nil, err
	}
	go writeHeartbeats(store, name, logger)
	addrs := template.Must(template.New("addrs").Parse("{{range .SortedMembers}}{{.Address}} {{end}}"))
	return &node{store: store, status: memberlist.NewHTTPStatusHandler(service, addrs)}, nil
}

func writeHeartbeats(store *memberlist.KV, name string, logger log.Logger) {
	time.Sleep(rand.N(heartbeatInterval))
	for now := range time.Tick(heartbeatInterval) {
		update := func(any) (value any, retry bool, err error) {
			return heartbeats{name: now.Unix()}, true, nil
		}
		if err := store.CAS(context.Background(), "ring", heartbeatCodec{}, update); err != nil {
			level.Error(logger).Log("msg", "writing the heartbeat failed", "err", err)
		}
	}
}

// SetPeers joins only once, because dskit does not rejoin by default.
func (n *node) SetPeers(addrs []string) error {
	if n.joined {
		return nil
	}
	n.joined = true
	_, err := n.store.JoinMembers(addrs)
	return err
}

func (n *node) Members() []string {
	page := httptest.NewRecorder()
	n.status.ServeHTTP(page, httptest.NewRequest(http.MethodGet, "/", nil))
	return strings.Fields(page.Body.String())
}

func (n *node) Stop() error {
	n.store.StopAsync()
	return n.store.AwaitTerminated(context.Background())
}
