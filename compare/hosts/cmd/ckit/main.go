// Command ckit runs a ckit node on unencrypted HTTP/2 that rejoins its peers every minute. See
// package agent.
package main

import (
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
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

func start(addr netip.AddrPort, logger log.Logger) (agent.Node, error) {
	listener, err := net.Listen("tcp", addr.String())
	if err != nil {
		return nil, err
	}
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	client := &http.Client{Transport: &http.Transport{Protocols: &protocols}}
	n, err := ckit.NewNode(client, ckit.Config{Name: addr.String(), AdvertiseAddr: addr.String(), Log: logger})
	if err != nil {
		return nil, err
	}
	_, handler := n.Handler()
	server := &http.Server{Handler: handler, Protocols: &protocols}
	go server.Serve(listener)
	return &node{ckit: n, logger: logger}, nil
}

func (n *node) SetPeers(addrs []string) error {
	previous := n.peers.Swap(&addrs)
	if previous != nil {
		return nil
	}
	go n.rejoin()
	return n.ckit.Start(addrs)
}

func (n *node) rejoin() {
	time.Sleep(rand.N(rejoinInterval))
	for {
		if err := n.ckit.Start(*n.peers.Load()); err != nil {
			level.Error(n.logger).Log("msg", "rejoining failed", "err", err)
		}
		time.Sleep(rejoinInterval)
	}
}

func (n *node) Members() []string {
	var names []string
	for _, peer := range n.ckit.Peers() {
		names = append(names, peer.Name)
	}
	return names
}
