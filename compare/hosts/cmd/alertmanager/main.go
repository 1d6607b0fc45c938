// Command alertmanager runs the cluster package of Alertmanager with its default settings. It
// ignores the name in its arguments, because Alertmanager generates one. See package agent.
package main

import (
	"log/slog"
	"net/netip"
	"os"
	"time"

	"github.com/go-kit/log"
	"github.com/prometheus/alertmanager/cluster"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/config"
	"github.com/prometheus/exporter-toolkit/web"

	"github.com/memberlist/memberlist/compare/hosts/agent"
)

const (
	resolveTimeout = 15 * time.Second
	leaveTimeout   = 10 * time.Second
)

func main() { agent.Main(start) }

type node struct {
	addr netip.AddrPort
	peer *cluster.Peer // nil until SetPeers, because Alertmanager takes its peers when it starts
}

func start(_ string, addr netip.AddrPort, _ log.Logger) (agent.Node, error) {
	return &node{addr: addr}, nil
}

// SetPeers starts the node. Later calls have no effect.
func (n *node) SetPeers(addrs []string) (err error) {
	if n.peer != nil {
		return nil
	}
	n.peer, err = cluster.Create(slog.Default(), prometheus.NewRegistry(), n.addr.String(), n.addr.String(), addrs, false,
		cluster.DefaultPushPullInterval, cluster.DefaultGossipInterval, cluster.DefaultTCPTimeout, resolveTimeout,
		cluster.DefaultProbeTimeout, cluster.DefaultProbeInterval,
		tlsConfig(os.Getenv(agent.PEMVariable)), false, os.Getenv(agent.LabelVariable), "")
	if err != nil {
		return err
	}
	return n.peer.Join(cluster.DefaultReconnectInterval, cluster.DefaultReconnectTimeout)
}

// tlsConfig returns a configuration for mutual TLS, or nil if pemFile is empty.
func tlsConfig(pemFile string) *cluster.TLSTransportConfig {
	if pemFile == "" {
		return nil
	}
	return &cluster.TLSTransportConfig{
		TLSServerConfig: &web.TLSConfig{
			TLSCertPath: pemFile, TLSKeyPath: pemFile, ClientCAs: pemFile, ClientAuth: "RequireAndVerifyClientCert",
		},
		TLSClientConfig: &config.TLSConfig{CAFile: pemFile, CertFile: pemFile, KeyFile: pemFile, ServerName: agent.TLSName},
	}
}

func (n *node) Members() (addrs []string) {
	if n.peer == nil {
		return nil
	}
	for _, member := range n.peer.Peers() {
		addrs = append(addrs, member.Address())
	}
	return addrs
}

func (n *node) Stop() error { return n.peer.Leave(leaveTimeout) }
