// Command ckit runs a ckit node that rejoins its peers every minute. See package agent.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync/atomic"
	"time"

	"github.com/go-kit/log"
	"github.com/go-kit/log/level"
	"github.com/grafana/ckit"

	"github.com/memberlist/memberlist/compare/hosts/agent"
)

const rejoinInterval = time.Minute

func main() { agent.Main(start) }

type node struct {
	ckit   *ckit.Node
	logger log.Logger
	peers  atomic.Pointer[[]string]
}

func start(name string, addr netip.AddrPort, logger log.Logger) (agent.Node, error) {
	listener, err := net.Listen("tcp", addr.String())
	if err != nil {
		return nil, err
	}
	tlsConfig, err := loadTLS(os.Getenv(agent.PEMVariable))
	if err != nil {
		return nil, err
	}
	usesTLS := tlsConfig != nil
	if usesTLS {
		listener = tls.NewListener(listener, tlsConfig.Clone())
	}
	var protocols http.Protocols
	protocols.SetHTTP2(usesTLS)
	protocols.SetUnencryptedHTTP2(!usesTLS)
	client := &http.Client{Transport: &http.Transport{Protocols: &protocols, TLSClientConfig: tlsConfig}}
	n, err := ckit.NewNode(client, ckit.Config{
		Name: name, AdvertiseAddr: addr.String(), Log: logger, Label: os.Getenv(agent.LabelVariable), EnableTLS: usesTLS,
	})
	if err != nil {
		return nil, err
	}
	_, handler := n.Handler()
	server := &http.Server{Handler: handler, Protocols: &protocols}
	go server.Serve(listener)
	return &node{ckit: n, logger: logger}, nil
}

// loadTLS returns the configuration for both ends of a connection, or nil if pemFile is empty.
func loadTLS(pemFile string) (*tls.Config, error) {
	if pemFile == "" {
		return nil, nil
	}
	pair, err := tls.LoadX509KeyPair(pemFile, pemFile)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AddCert(pair.Leaf)
	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots, ServerName: agent.TLSName, NextProtos: []string{"h2"}}, nil
}

func (n *node) SetPeers(addrs []string) error {
	previous := n.peers.Swap(&addrs)
	if previous != nil {
		return nil
	}
	n.join()
	go n.rejoin()
	return nil
}

// join only logs a failure, such as a conflict with the node's former address, because rejoin
// retries it.
func (n *node) join() {
	if err := n.ckit.Start(*n.peers.Load()); err != nil {
		level.Error(n.logger).Log("msg", "joining failed", "err", err)
	}
}

func (n *node) rejoin() {
	time.Sleep(rand.N(rejoinInterval))
	for {
		n.join()
		time.Sleep(rejoinInterval)
	}
}

func (n *node) Members() []string {
	var addrs []string
	for _, peer := range n.ckit.Peers() {
		addrs = append(addrs, peer.Addr)
	}
	return addrs
}

func (n *node) Stop() error { return n.ckit.Stop() }
