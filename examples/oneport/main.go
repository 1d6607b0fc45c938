// Command oneport runs a cluster node that serves a web page and a gRPC service on its gossip port.
//
//	cd examples/oneport
//	go run . -name a -listen 127.0.0.1:8001
//	go run . -name b -listen 127.0.0.1:8002 -join 127.0.0.1:8001
//	go run . -name c -listen 127.0.0.1:8003 -join 127.0.0.1:8001
//
//	curl http://127.0.0.1:8001/
//	grpcurl -plaintext 127.0.0.1:8001 grpc.health.v1.Health/Check
//
// With -tls, all traffic on the port uses TLS, and UDP is not used. The directory holds the nodes'
// CA certificate (ca.pem), this node's certificate and key (a.pem, a.key), and the certificate and
// key presented to web and gRPC clients (web.pem, web.key). Those clients do not need a
// certificate. docs/tls.md shows how to create the files.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"

	"github.com/memberlist/memberlist"
)

func main() {
	var s settings
	flag.StringVar(&s.name, "name", "a", "unique `name` of this node")
	flag.StringVar(&s.listen, "listen", "127.0.0.1:8001", "`address` and port for everything")
	flag.StringVar(&s.join, "join", "", "`address` of another node")
	flag.StringVar(&s.tls, "tls", "", "`directory` with certificates")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, s, os.Stdout); err != nil {
		log.Fatal(err)
	}
}

// settings holds the values of the flags.
type settings struct{ name, listen, join, tls string }

func (s settings) file(name string) string { return filepath.Join(s.tls, name) }

// transport is a library transport that also provides a listener for the application.
type transport interface {
	memberlist.Transport
	Listener() net.Listener
}

// open creates the transport, which opens the port.
func (s settings) open() (transport, error) {
	host, text, err := net.SplitHostPort(s.listen)
	if err != nil {
		return nil, err
	}
	port, err := strconv.Atoi(text)
	if err != nil {
		return nil, err
	}
	if s.tls == "" {
		return memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{host}, BindPort: port})
	}
	files, err := memberlist.TLSFiles(s.file(s.name+".pem"), s.file(s.name+".key"), s.file("ca.pem"))
	if err != nil {
		return nil, err
	}
	return memberlist.NewTLSTransport(&memberlist.TLSTransportConfig{
		BindAddr: host, BindPort: port, GetTLS: files, VerifyPeer: memberlist.VerifyNodeName,
	})
}

// run serves until ctx is done, and then leaves the cluster.
func run(ctx context.Context, s settings, out io.Writer) error {
	port, err := s.open()
	if err != nil {
		return err
	}
	listener := port.Listener() // before any client connects
	config := memberlist.DefaultLANConfig()
	config.Name, config.Transport = s.name, port
	list, err := memberlist.Create(config)
	if err != nil {
		return errors.Join(err, port.Shutdown())
	}
	defer list.Shutdown() // must run last, because it closes the port

	rpc := grpc.NewServer()
	grpc_health_v1.RegisterHealthServer(rpc, health.NewServer())
	reflection.Register(rpc) // lets grpcurl discover the methods
	server := &http.Server{Handler: routeGRPC(rpc, list.StatusHandler(memberlist.StatusOptions{})), Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetHTTP2(true)
	server.Protocols.SetUnencryptedHTTP2(true) // for gRPC without TLS
	served := make(chan error, 1)
	go func() {
		if s.tls == "" {
			served <- server.Serve(listener)
		} else {
			served <- server.ServeTLS(listener, s.file("web.pem"), s.file("web.key"))
		}
	}()
	if s.join != "" {
		if _, err := list.JoinContext(ctx, []string{s.join}); err != nil {
			return errors.Join(err, server.Close())
		}
	}
	fmt.Fprintln(out, s.name, "listens on", list.LocalNode().Address())

	select {
	case err := <-served:
		return err
	case <-ctx.Done():
	}
	shutdownCtx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return errors.Join(server.Shutdown(shutdownCtx), list.LeaveContext(shutdownCtx))
}

// routeGRPC returns a handler that passes gRPC calls to rpc and all other requests to page. An
// application that serves only gRPC can pass the listener to the gRPC server directly, which is
// faster.
func routeGRPC(rpc *grpc.Server, page http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
			rpc.ServeHTTP(w, r)
			return
		}
		page.ServeHTTP(w, r)
	})
}
