// Command shards is a sharded store: each key has an owner, which is the only node that holds it.
// It is meant to be copied.
//
//	export MEMBERLIST_KEY=$(go run ./cmd/memberlist keygen)
//	export SEEDS=127.0.0.1:7201,127.0.0.1:7202
//	go run ./examples/shards -name a -gossip 127.0.0.1:7201 -http 127.0.0.1:8201 -join $SEEDS
//	go run ./examples/shards -name b -gossip 127.0.0.1:7202 -http 127.0.0.1:8202 -join $SEEDS
//	curl --retry 5 -X PUT -d blue http://127.0.0.1:8201/keys/sky
//	curl --retry 5 -i http://127.0.0.1:8202/keys/sky
//
// All nodes need the same encryption key and seeds, so start them from one terminal, or set the
// variables to the same values in each. Without seeds, the first node would stay alone after a
// restart.
//
// Any node accepts requests and proxies them to the key's owner, which the Owner response header
// names. When a node joins or leaves, only the keys that it gains or held are moved. When a node is
// killed, its values are lost. GET /ready returns 200 once the node has discovered the cluster, and
// /cluster shows the members. docs/data.md describes what happens during a partition.
//
// Until a node is ready, it responds to clients with status 503. A node that does not reach any
// other becomes ready alone, and the writes that it then accepts can be lost once it joins. Set
// -members to at least 2 to prevent that.
package main

import (
	"context"
	"errors"
	"flag"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/memberlist/memberlist"
)

func main() {
	name := flag.String("name", "a", "name of this node, unique in the cluster and stable across restarts")
	gossip := flag.String("gossip", "127.0.0.1:7946", "address for the other nodes, UDP and TCP")
	web := flag.String("http", "127.0.0.1:8080", "address for clients and the other nodes")
	join := flag.String("join", "", "addresses of other nodes, separated by commas")
	minMembers := flag.Int("members", 1, "minimum number of members to serve requests; with a majority, the minority stops serving once it detects a partition")
	flag.Parse()

	host, port, err := net.SplitHostPort(*gossip)
	if err != nil {
		log.Fatal(err)
	}
	config := memberlist.DefaultLANConfig()
	config.Name, config.BindAddr = *name, host
	if config.BindPort, err = strconv.Atoi(port); err != nil {
		log.Fatal(err)
	}
	config.Label = "shards" // must differ from other clusters' labels
	if config.SecretKey, err = memberlist.ParseKey(os.Getenv("MEMBERLIST_KEY")); err != nil {
		log.Fatal("MEMBERLIST_KEY: ", err)
	}
	if *join != "" {
		config.Seeds = strings.Split(*join, ",") // retried until they are members
	}

	// Listen first, because peers send requests as soon as this node is a member.
	listener, err := net.Listen("tcp", *web)
	if err != nil {
		log.Fatal(err)
	}
	s, err := start(config, listener.Addr().(*net.TCPAddr).Port, *minMembers)
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle("/cluster", s.list.StatusHandler(memberlist.StatusOptions{}))
	mux.Handle("GET /ready", s.list.ReadyHandler(memberlist.SettleOptions{MinMembers: *minMembers}))
	mux.Handle("GET /keys/{key}", s.atOwner(s.get))
	mux.Handle("PUT /keys/{key}", s.atOwner(s.put))
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 5 * time.Second}
	go func() {
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			log.Fatal(err)
		}
	}()

	interrupted, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	<-interrupted.Done()
	s.leave(func() {
		ending, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		if err := server.Shutdown(ending); err != nil {
			log.Print(err)
		}
	})
	_ = s.list.Shutdown()
}

func (s *shards) get(w http.ResponseWriter, r *http.Request) {
	value, found := s.value(r.PathValue("key"))
	_, moving := s.currentView()
	switch {
	case found:
		w.Header().Set("Content-Type", "application/octet-stream")
		_, _ = io.WriteString(w, value)
	case moving:
		w.Header().Set("Retry-After", "1")
		http.Error(w, "membership has changed, and the value may still be in transit", http.StatusServiceUnavailable)
	default:
		http.NotFound(w, r)
	}
}

// put sets a value. A value handed over by its former owner does not replace a newer one.
func (s *shards) put(w http.ResponseWriter, r *http.Request) {
	value, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1<<20))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if !s.set(r.PathValue("key"), string(value), r.Header.Get("If-None-Match") == "*") {
		w.WriteHeader(http.StatusPreconditionFailed)
	}
}
