// Command peer runs a node that is controlled through standard input. It uses only the API that
// every version of memberlist since v0.2.0 has, so it can be built with any of them.
//
// Each command is one line, and its response is one line of JSON:
//
//	join ADDR       contacts another node
//	meta TEXT       changes the node's metadata
//	cast TEXT       queues a broadcast
//	view            lists the members and the broadcasts received, and counts the queued ones
//	leave           leaves; the process continues until its input ends
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// response is the result of a command.
type response struct {
	Error     string            `json:",omitempty"`
	Address   string            `json:",omitempty"`
	Members   map[string]string `json:",omitempty"` // metadata by name
	Heard     []string          `json:",omitempty"`
	NumQueued int               `json:",omitempty"`
}

func main() {
	name := flag.String("name", "", "name of the node")
	key := flag.String("key", "", "secret key of 16 bytes")
	port := flag.Int("port", 0, "port to bind")
	flag.Parse()
	p, err := start(*name, *key, *port)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	out := json.NewEncoder(os.Stdout)
	local := p.list.LocalNode()
	_ = out.Encode(response{Address: fmt.Sprintf("%s:%d", local.Addr, local.Port)})
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		command, argument, _ := strings.Cut(lines.Text(), " ")
		_ = out.Encode(p.do(command, argument))
	}
	_ = p.list.Shutdown()
}

type peer struct {
	list  *memberlist.Memberlist
	queue *memberlist.TransmitLimitedQueue

	mu       sync.Mutex
	meta     string
	received []string
}

// start creates a node with the LAN preset, except that probes and gossip run five times as fast.
func start(name, key string, port int) (*peer, error) {
	p := &peer{meta: "first"}
	p.queue = &memberlist.TransmitLimitedQueue{NumNodes: func() int { return 8 }, RetransmitMult: 4}
	config := memberlist.DefaultLANConfig()
	config.Name = name
	config.BindAddr = "127.0.0.1"
	config.BindPort = port
	config.ProbeInterval = 200 * time.Millisecond
	config.ProbeTimeout = 100 * time.Millisecond
	config.GossipInterval = 40 * time.Millisecond
	config.Delegate = p
	adjust(config)
	if key != "" {
		config.SecretKey = []byte(key)
	}
	var err error
	p.list, err = memberlist.Create(config)
	return p, err
}

func (p *peer) do(command, argument string) response {
	var err error
	switch command {
	case "join":
		_, err = p.list.Join([]string{argument})
	case "meta":
		p.mu.Lock()
		p.meta = argument
		p.mu.Unlock()
		err = p.list.UpdateNode(5 * time.Second)
	case "cast":
		p.queue.QueueBroadcast(textBroadcast(argument))
	case "view":
		return p.view()
	case "leave":
		err = p.list.Leave(5 * time.Second)
	default:
		err = fmt.Errorf("unknown command %q", command)
	}
	if err != nil {
		return response{Error: err.Error()}
	}
	return response{}
}

func (p *peer) view() response {
	members := map[string]string{}
	for _, node := range p.list.Members() {
		members[node.Name] = string(node.Meta)
	}
	numQueued := p.queue.NumQueued()
	p.mu.Lock()
	defer p.mu.Unlock()
	return response{Members: members, Heard: slices.Clone(p.received), NumQueued: numQueued}
}

// NodeMeta returns the metadata of the last meta command.
func (p *peer) NodeMeta(int) []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	return []byte(p.meta)
}

// NotifyMsg rebroadcasts a message the first time it arrives.
func (p *peer) NotifyMsg(message []byte) {
	p.mu.Lock()
	known := slices.Contains(p.received, string(message))
	if !known {
		p.received = append(p.received, string(message))
	}
	p.mu.Unlock()
	if !known {
		p.queue.QueueBroadcast(textBroadcast(message))
	}
}

// GetBroadcasts returns broadcasts from the queue.
func (p *peer) GetBroadcasts(overhead, limit int) [][]byte {
	return p.queue.GetBroadcasts(overhead, limit)
}

// LocalState is not used.
func (p *peer) LocalState(bool) []byte { return nil }

// MergeRemoteState is not used.
func (p *peer) MergeRemoteState([]byte, bool) {}

// textBroadcast is a broadcast whose message is a string.
type textBroadcast string

// Invalidates returns false.
func (t textBroadcast) Invalidates(memberlist.Broadcast) bool { return false }

// Message returns the text.
func (t textBroadcast) Message() []byte { return []byte(t) }

// Finished does nothing.
func (t textBroadcast) Finished() {}
