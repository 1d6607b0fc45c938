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

const (
	heartbeatInterval = 5 * time.Second
	ringKey           = "ring" // dskit's key for the value with all heartbeats
)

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
	if zone := os.Getenv(agent.ZoneVariable); zone != "" {
		config.ZoneAwareRouting = memberlist.ZoneAwareRoutingConfig{
			Enabled: true, Zone: zone, Role: os.Getenv(agent.RoleVariable),
		}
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
	addrs := template.Must(template.New("addrs").Parse("{{range .SortedMembers}}{{.Address}} {{end}}"))
	n := &node{store: store, status: memberlist.NewHTTPStatusHandler(service, addrs)}
	go n.writeHeartbeats(name, logger)
	return n, nil
}

func (n *node) writeHeartbeats(name string, logger log.Logger) {
	time.Sleep(rand.N(heartbeatInterval))
	for range time.Tick(heartbeatInterval) {
		if err := n.Write(name); err != nil {
			level.Error(logger).Log("msg", "writing the heartbeat failed", "err", err)
		}
	}
}

// Write stores a heartbeat under the given name.
func (n *node) Write(name string) error {
	update := func(any) (value any, retry bool, err error) {
		return heartbeats{name: time.Now().Unix()}, true, nil
	}
	return n.store.CAS(context.Background(), ringKey, heartbeatCodec{}, update)
}

// Keys returns the names that have a heartbeat.
func (n *node) Keys() ([]string, error) {
	value, err := n.store.Get(ringKey, heartbeatCodec{})
	ring, _ := value.(heartbeats) // nil before the first heartbeat
	return ring.MergeContent(), err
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
