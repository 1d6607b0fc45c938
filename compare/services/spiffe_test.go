package services

// This file tests nodes that get their certificates from the SPIFFE Workload API through go-spiffe.

import (
	"crypto/x509"
	"net"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/spiffe/go-spiffe/v2/proto/spiffe/workload"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/memberlist/memberlist"
)

const (
	svidLifetime        = 10 * time.Second
	svidRenewalInterval = 2 * time.Second
)

// forID returns the template of a certificate that has only a SPIFFE ID.
func forID(path string) x509.Certificate {
	return x509.Certificate{URIs: []*url.URL{{Scheme: "spiffe", Host: "example.org", Path: path}}}
}

// workloadAPI serves the SVIDs of one SPIFFE ID, and keeps renewing them.
type workloadAPI struct {
	workload.UnimplementedSpiffeWorkloadAPIServer
	ca       *authority
	template x509.Certificate
}

func (w *workloadAPI) FetchX509SVID(_ *workload.X509SVIDRequest, stream grpc.ServerStreamingServer[workload.X509SVIDResponse]) error {
	for {
		cert, key := w.ca.sign(w.template, svidLifetime)
		svid := &workload.X509SVID{SpiffeId: w.template.URIs[0].String(), X509Svid: cert, X509SvidKey: key, Bundle: w.ca.cert.Raw}
		if err := stream.Send(&workload.X509SVIDResponse{Svids: []*workload.X509SVID{svid}}); err != nil {
			return err
		}
		select {
		case <-time.After(svidRenewalInterval):
		case <-stream.Context().Done():
			return nil
		}
	}
}

// withSVID returns a function that applies the recipe, with a Workload API for the given ID.
func withSVID(ca *authority, path string) func(*memberlist.Config) {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	server := grpc.NewServer()
	workload.RegisterSpiffeWorkloadAPIServer(server, &workloadAPI{ca: ca, template: forID(path)})
	go func() { _ = server.Serve(l) }()
	ca.t.Cleanup(server.Stop)
	return func(config *memberlist.Config) {
		ca.t.Setenv("SPIFFE_ENDPOINT_SOCKET", "tcp://"+l.Addr().String())
		source := spiffeRecipe(config)
		ca.t.Cleanup(func() { _ = source.Close() })
	}
}

func TestSPIFFEClusterOutlivesItsSVIDs(t *testing.T) {
	ca := newAuthority(t)
	nodes := startCluster(t, withSVID(ca, "/app"))
	requireStaysWhole(t, nodes, 3*svidLifetime)
	for _, n := range nodes {
		const warning = "TLS admits peers without a verified certificate, " +
			"unless the application's callbacks reject them: InsecureSkipVerify is set"
		require.Equal(t, 1, strings.Count(n.logText(), warning))
	}
	require.Contains(t, newTool(ca, forID("/admin")).requireStatus(1, "doctor", nodes[0].addr), "-tls-any-name")
	newTool(ca, forID("/admin"), "-tls-any-name").tryAllCommands(nodes)
}

// Despite the warning about InsecureSkipVerify, the recipe verifies both the ID and the chain, on
// incoming and on outgoing connections.
func TestSPIFFEKeepsOutOtherWorkloads(t *testing.T) {
	ca := newAuthority(t)
	a := startNode(t, "a", withSVID(ca, "/app"))
	for reason, configure := range map[string]func(*memberlist.Config){
		"unexpected ID":     withSVID(ca, "/other"),
		"unknown authority": withSVID(newAuthority(t), "/app"),
	} {
		stranger := startNode(t, "x", func(config *memberlist.Config) {
			configure(config)
			config.TLS.TLS.VerifyPeerCertificate = nil // so that only a objects
		})
		_, err := a.Join([]string{stranger.addr})
		require.ErrorContains(t, err, reason)
		_, err = stranger.Join([]string{a.addr})
		require.ErrorContains(t, err, "bad certificate")
		require.Equal(t, 1, a.NumMembers())
	}
	newTool(ca, forID("/admin"), "-tls-any-name").requireFinding(a.addr, "one side rejected the other's certificate")
	require.Contains(t, newTool(ca, forID("/other"), "-tls-any-name").requireStatus(2, "members", a.addr), "certificate")
}
