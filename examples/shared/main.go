// Command shared replicates a small map across all nodes of a cluster. It is meant to be copied.
//
//	export MEMBERLIST_KEY=$(go run ./cmd/memberlist keygen)
//	export SEEDS=127.0.0.1:7101,127.0.0.1:7102
//	go run ./examples/shared -name a -gossip 127.0.0.1:7101 -http 127.0.0.1:8101 -join $SEEDS
//	go run ./examples/shared -name b -gossip 127.0.0.1:7102 -http 127.0.0.1:8102 -join $SEEDS
//	curl -X PUT -d blue http://127.0.0.1:8101/map/sky
//	curl http://127.0.0.1:8102/map/sky
//
// All nodes need the same encryption key and seeds, so set the variables to the same values in each
// terminal. Without seeds, the first node would stay alone after a restart.
//
// Without a key, anyone who can reach the address can join and change the map. GET /ready returns
// 200 once the node has discovered the cluster, and /cluster shows the members. See examples/kv for
// what a production service needs in addition.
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
	"unicode/utf8"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/lwwmap"
)

func main() {
	name := flag.String("name", "a", "name of this node, unique in the cluster")
	gossip := flag.String("gossip", "127.0.0.1:7946", "address for the other nodes, UDP and TCP")
	web := flag.String("http", "127.0.0.1:8080", "address for clients")
	join := flag.String("join", "", "addresses of other nodes, separated by commas")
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
	if key := os.Getenv("MEMBERLIST_KEY"); key == "" {
		log.Print("MEMBERLIST_KEY is not set: this cluster is open to anyone who can reach ", *gossip)
	} else if config.SecretKey, err = memberlist.ParseKey(key); err != nil {
		log.Fatal("MEMBERLIST_KEY: ", err)
	} else {
		config.Label = "shared" // must differ from other clusters' labels
	}
	if *join != "" {
		config.Seeds = strings.Split(*join, ",") // retried until they are members
	}

	// The map sends its changes to the other nodes through the Broadcaster.
	b := new(memberlist.Broadcaster)
	values := lwwmap.New(lwwmap.Options[string]{Node: *name, Spread: b.Broadcast})
	b.Receive, b.State, b.Merge = values.Receive, values.State, values.Merge
	b.Reconcile = values.Reconcile
	config.Delegate = b

	list, err := memberlist.Create(config)
	if err != nil {
		log.Fatal(err)
	}

	mux := http.NewServeMux()
	mux.Handle("/cluster", list.StatusHandler(memberlist.StatusOptions{}))
	mux.Handle("GET /ready", list.ReadyHandler(memberlist.SettleOptions{}))
	mux.HandleFunc("GET /map/{key}", func(w http.ResponseWriter, r *http.Request) {
		value, found := values.Get(r.PathValue("key"))
		if !found {
			http.NotFound(w, r)
			return
		}
		// Set the type, or a browser would render a value that looks like HTML.
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		_, _ = io.WriteString(w, value)
	})
	mux.HandleFunc("PUT /map/{key}", func(w http.ResponseWriter, r *http.Request) {
		value, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 1024))
		if err == nil && !utf8.Valid(value) {
			err = errors.New("the value is not UTF-8")
		}
		if err == nil {
			err = values.Set(r.PathValue("key"), string(value))
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		}
	})
	server := &http.Server{Addr: *web, Handler: mux, ReadHeaderTimeout: 5 * time.Second}
	go func() { log.Fatal(server.ListenAndServe()) }()

	interrupted, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	<-interrupted.Done()
	if err := list.Leave(5 * time.Second); err != nil {
		log.Print(err)
	}
	if err := list.Shutdown(); err != nil {
		log.Print(err)
	}
}
