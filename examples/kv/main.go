// Command kv is a small replicated key-value store in which every node holds all the data. It is an
// lwwmap.Map on a memberlist.Broadcaster: changes spread by gossip, a new node receives the whole
// map in a push/pull, and the later of two changes to a key wins.
//
//	export SEEDS=127.0.0.1:7001,127.0.0.1:7002
//	go run ./examples/kv -name a -http 127.0.0.1:8001 -gossip 127.0.0.1:7001 -join $SEEDS
//	go run ./examples/kv -name b -http 127.0.0.1:8002 -gossip 127.0.0.1:7002 -join $SEEDS
//
//	curl -X PUT    -d '"blue"' http://127.0.0.1:8001/kv/color
//	curl           http://127.0.0.1:8002/kv/color
//	curl           http://127.0.0.1:8002/kv
//	curl -X DELETE http://127.0.0.1:8002/kv/color
//	curl           http://127.0.0.1:8001/members
//
// The node's status page is at http://127.0.0.1:8001/status. /ready serves readiness probes,
// /metrics serves Prometheus metrics, and /keys shows when each encryption key was last used.
//
// A value can be any JSON of up to 64 KiB. On startup, a node prints its addresses as one line of
// JSON. It leaves the cluster when it is interrupted. The data survives as long as at least one
// node is running.
//
// With -seeds and -peers, a node discovers its peers automatically, even after a restart. Omit
// -peers if dead nodes never return, as in a Kubernetes Deployment. With -tls, the nodes use TLS.
// The certificates and the keys in -keys can be replaced while the node runs.
//
// docs/kubernetes.md shows how to run the store on Kubernetes.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/lwwmap"
)

// settings holds the values of the flags.
type settings struct {
	name    string
	http    string
	gossip  string
	network string
	join    string
	seeds   string
	dns     string
	peers   string
	members int
	key     string
	keys    string
	tls     string
	ca      string
}

// startupInfo is the line of JSON that a node prints once it is serving.
type startupInfo struct {
	Name   string `json:"name"`
	HTTP   string `json:"http"`
	Gossip string `json:"gossip"`
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := command(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// command runs the program and returns its exit status.
func command(ctx context.Context, args []string, out, errOut io.Writer) int {
	var s settings
	flags := flag.NewFlagSet("kv", flag.ContinueOnError)
	flags.SetOutput(errOut)
	s.register(flags)
	switch err := flags.Parse(args); {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		return 2
	}
	for _, text := range []*string{&s.http, &s.gossip, &s.dns, &s.peers, &s.keys, &s.tls, &s.ca} {
		*text = strings.TrimSpace(*text)
	}
	if err := run(ctx, s, out, errOut); err != nil {
		fmt.Fprintf(errOut, "kv: %v\n", err)
		return 1
	}
	return 0
}

// register defines the flags.
func (s *settings) register(flags *flag.FlagSet) {
	flags.StringVar(&s.name, "name", "", "unique `name` of this node (default the host name)")
	flags.StringVar(&s.http, "http", "127.0.0.1:0", "`address` for HTTP; port 0 means any free port")
	flags.StringVar(&s.gossip, "gossip", "127.0.0.1:0", "IP `address` and port for the cluster; port 0 means any free port")
	flags.StringVar(&s.network, "network", "local", "`type` of the network: local, lan or wan")
	flags.StringVar(&s.join, "join", "", "comma-separated `addresses` of nodes; at least one must respond")
	flags.StringVar(&s.seeds, "seeds", "", "comma-separated `addresses` and DNS names of nodes, contacted repeatedly")
	flags.StringVar(&s.dns, "dns", "", "`file` like /etc/resolv.conf with the DNS server for -join and -seeds")
	flags.StringVar(&s.peers, "peers", "", "`file` for the addresses of the members, used after a restart")
	flags.IntVar(&s.members, "members", 1, "minimum `number` of members before this node is ready")
	flags.StringVar(&s.key, "key", "", "encryption `key` of 16, 24 or 32 bytes, in hex or base64")
	flags.StringVar(&s.keys, "keys", "", "`file` with one key per line, the primary key first; changes apply immediately")
	flags.StringVar(&s.tls, "tls", "", "`directory` with tls.crt, tls.key and ca.crt; use TLS instead of UDP; reloaded when they change")
	flags.StringVar(&s.ca, "ca", "", "`file` with the CA certificates to trust, instead of ca.crt in the -tls directory")
}

// run starts a node, serves until ctx is done, and leaves the cluster.
func run(ctx context.Context, s settings, out, errOut io.Writer) error {
	config, err := configure(s, errOut)
	if err != nil {
		return err
	}
	if s.keys != "" {
		if config.Keyring, err = memberlist.KeyFile(s.keys); err != nil {
			return err
		}
	}
	values := newSharedMap(config)
	list, err := create(config, s)
	if err != nil {
		return err
	}
	defer list.Shutdown()
	if s.join != "" {
		if _, err := list.JoinContext(ctx, strings.Split(s.join, ",")); err != nil {
			return err
		}
	}
	listener, err := net.Listen("tcp", s.http)
	if err != nil {
		return fmt.Errorf("-http: %w (use the form 127.0.0.1:8080 or :8080)", err)
	}
	if err := json.NewEncoder(out).Encode(startupInfo{
		Name:   config.Name,
		HTTP:   listener.Addr().String(),
		Gossip: list.LocalNode().Address(),
	}); err != nil {
		return err
	}
	if err := serve(ctx, listener, newAPI(values, list, &adminAPI{list, s.members})); err != nil {
		return err
	}
	return list.Leave(5 * time.Second) // hands the map to a member that stays
}

// newSharedMap returns the replicated map, and installs the delegate that replicates it.
func newSharedMap(config *memberlist.Config) *lwwmap.Map[json.RawMessage] {
	b := new(memberlist.Broadcaster)
	values := lwwmap.New(lwwmap.Options[json.RawMessage]{Node: config.Name, Spread: b.Broadcast})
	b.Receive, b.State, b.Merge = values.Receive, values.State, values.Merge
	b.Reconcile = values.Reconcile
	config.Delegate = b
	return values
}

// presets maps the values of -network to the library's default configurations.
var presets = map[string]func() *memberlist.Config{
	"local": memberlist.DefaultLocalConfig,
	"lan":   memberlist.DefaultLANConfig,
	"wan":   memberlist.DefaultWANConfig,
}

// configure returns the library's configuration for the flags.
func configure(s settings, errOut io.Writer) (*memberlist.Config, error) {
	preset, known := presets[s.network]
	if !known {
		return nil, fmt.Errorf("-network: %q is not local, lan or wan", s.network)
	}
	config := preset()
	if s.name != "" {
		config.Name = s.name
	}
	host, port, err := net.SplitHostPort(s.gossip)
	if err != nil {
		return nil, fmt.Errorf("-gossip: %w (use the form 127.0.0.1:7946)", err)
	}
	if config.BindPort, err = strconv.Atoi(port); err != nil {
		return nil, err
	}
	config.BindAddr = host
	config.AdvertisePort = config.BindPort
	if s.key != "" {
		if config.SecretKey, err = memberlist.ParseKey(s.key); err != nil {
			return nil, fmt.Errorf("-key: %w", err)
		}
	}
	if s.seeds != "" {
		config.Seeds = strings.Split(s.seeds, ",")
	}
	if s.dns != "" {
		config.DNSConfigPath = s.dns
	}
	config.PeersFile = s.peers
	// Retry often, because the node is useless until it has found its peers.
	config.RejoinInterval = 5 * time.Second
	config.Logger = log.New(errOut, config.Name+" ", log.LstdFlags)
	return config, nil
}

// create starts the node, with a TLS transport if -tls names a certificate directory.
func create(config *memberlist.Config, s settings) (*memberlist.Memberlist, error) {
	switch {
	case s.tls == "" && s.ca != "":
		return nil, errors.New("-ca requires -tls")
	case s.tls == "":
		return memberlist.Create(config)
	}
	transport, err := openTransport(s.tls, s.ca, config.BindAddr, config.BindPort, config.Logger)
	if err != nil {
		return nil, err
	}
	config.Transport = transport
	list, err := memberlist.Create(config)
	if err != nil {
		_ = transport.Shutdown()
	}
	return list, err
}
