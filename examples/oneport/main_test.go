package main

// This file runs three nodes and contacts each one's port with curl, gRPC and doctor.

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
)

// writeCertificates writes certificates for the CA, the nodes and the web server, and returns their
// directory.
func writeCertificates(t *testing.T, nodes ...string) (directory string) {
	t.Helper()
	directory = t.TempDir()
	var ca *x509.Certificate
	var caKey *ecdsa.PrivateKey
	for _, name := range append([]string{"ca", "web"}, nodes...) {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		must(t, err)
		template := &x509.Certificate{
			SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
			ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
			DNSNames:    []string{name}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		}
		if name == "ca" {
			template.IsCA, template.BasicConstraintsValid, template.KeyUsage = true, true, x509.KeyUsageCertSign
			ca, caKey = template, key
		}
		cert, err := x509.CreateCertificate(rand.Reader, template, ca, key.Public(), caKey)
		must(t, err)
		secret, err := x509.MarshalPKCS8PrivateKey(key)
		must(t, err)
		must(t, os.WriteFile(filepath.Join(directory, name+".pem"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o600))
		must(t, os.WriteFile(filepath.Join(directory, name+".key"), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}), 0o600))
	}
	return directory
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// start starts a node and returns its address.
func start(t *testing.T, s settings) string {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	r, w := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		err := run(ctx, s, w)
		_ = w.CloseWithError(err)
		ended <- err
	}()
	t.Cleanup(func() {
		stop()
		if err := <-ended; err != nil {
			t.Error(s.name, "exited with an error:", err)
		}
	})
	line := make([]byte, 100)
	n, err := r.Read(line)
	must(t, err)
	_, addr, _ := strings.Cut(strings.TrimSpace(string(line[:n])), "listens on ")
	return addr
}

// Three nodes have one port each, on which they serve gRPC and a page over HTTP/1.1 and HTTP/2.
func TestOnePortServesGossipHTTPAndGRPC(t *testing.T) {
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("curl is not installed: ", err)
	}
	names := []string{"a", "b", "c"}
	for what, directory := range map[string]string{"plain": "", "TLS": writeCertificates(t, names...)} {
		t.Run(what, func(t *testing.T) {
			addrs := make([]string, len(names))
			for i, name := range names {
				addrs[i] = start(t, settings{name: name, listen: "127.0.0.1:0", join: addrs[0], tls: directory})
			}
			for _, addr := range addrs {
				for _, version := range []string{"1.1", "2"} {
					await(t, "3 with HTTP/"+version, func() string { return members(t, directory, addr, version) })
				}
				checkHealth(t, directory, addr)
			}
			runDoctor(t, directory, addrs[0])
		})
	}
}

// await polls get until it returns want.
func await(t *testing.T, want string, get func() string) {
	t.Helper()
	got := get()
	for deadline := time.Now().Add(time.Minute); got != want; got = get() {
		if time.Now().After(deadline) {
			t.Fatalf("got %s, want %s", got, want)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// members fetches a node's status page with curl, and returns the number of live members and the
// HTTP version.
func members(t *testing.T, directory, addr, version string) string {
	t.Helper()
	url, option := "http://"+addr, map[string]string{"1.1": "--http1.1", "2": "--http2-prior-knowledge"}[version]
	if directory != "" {
		url = "https://" + addr
	}
	cmd := exec.CommandContext(t.Context(), "curl", "-sS", option, "--cacert", filepath.Join(directory, "ca.pem"),
		"-H", "Accept: application/json", "-w", "\n%{http_version}", url)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v", out, err)
	}
	end := bytes.LastIndexByte(out, '\n')
	var page struct{ Counts map[string]int }
	if err := json.Unmarshal(out[:end], &page); err != nil {
		t.Fatalf("%s: %v", out, err)
	}
	return fmt.Sprintf("%d with HTTP/%s", page.Counts["alive"], out[end+1:])
}

// checkHealth calls the node's gRPC health service.
func checkHealth(t *testing.T, directory, addr string) {
	t.Helper()
	creds := insecure.NewCredentials()
	if directory != "" {
		var err error
		creds, err = credentials.NewClientTLSFromFile(filepath.Join(directory, "ca.pem"), "web")
		must(t, err)
	}
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(creds))
	must(t, err)
	defer conn.Close()
	response, err := grpc_health_v1.NewHealthClient(conn).Check(t.Context(), new(grpc_health_v1.HealthCheckRequest))
	must(t, err)
	if response.Status != grpc_health_v1.HealthCheckResponse_SERVING {
		t.Fatal(response)
	}
}

// runDoctor runs "memberlist doctor", and fails the test if it finds a problem.
func runDoctor(t *testing.T, directory, addr string) {
	t.Helper()
	args := []string{"run", "github.com/memberlist/memberlist/cmd/memberlist", "doctor"}
	if directory != "" {
		for flag, name := range map[string]string{"-tls-ca": "ca.pem", "-tls-cert": "a.pem", "-tls-key": "a.key"} {
			args = append(args, flag, filepath.Join(directory, name))
		}
	}
	if out, err := exec.CommandContext(t.Context(), "go", append(args, addr)...).CombinedOutput(); err != nil {
		t.Errorf("%s: %v", out, err)
	}
}
