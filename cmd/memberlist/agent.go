package main

// This file implements the agent and keygen commands, and creates the nodes that commands need.

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/hashicorp/go-multierror"

	"github.com/memberlist/memberlist"
)

func (c *command) keygen(_ context.Context, args []string) (int, error) {
	size := c.flags.Int("size", 32, "key length in `bytes`: 16, 24 or 32")
	if _, err := c.parse(args, 0, 0); err != nil {
		return 0, err
	}
	if *size < 0 || *size > 32 {
		*size = 0
	}
	key := make([]byte, *size)
	if err := memberlist.ValidateKey(key); err != nil {
		return 0, err
	}
	if _, err := rand.Read(key); err != nil {
		return 0, err
	}
	text := base64.StdEncoding.EncodeToString(key)
	if c.json {
		return exitOK, c.printJSON(map[string]any{"version": jsonVersion, "key": text}, "")
	}
	_, err := fmt.Fprintln(c.out, text)
	return exitOK, err
}

// config returns the configuration for a node that listens on bind.
func (c *command) config(name, bind string) (*memberlist.Config, error) {
	host, portText, err := net.SplitHostPort(withPort(bind))
	if err != nil {
		return nil, err
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("invalid port %q", portText)
	}
	ring, err := c.keyring()
	if err != nil {
		return nil, err
	}
	config := memberlist.DefaultLANConfig()
	config.Name, config.Label, config.Keyring, config.LogOutput = name, c.label, ring, os.Stderr
	config.BindAddr, config.BindPort, config.AdvertisePort = host, int(port), int(port)
	return config, nil
}

// withPort adds the default port to an address that has none.
func withPort(addr string) string {
	addr = strings.TrimSpace(addr)
	if _, _, err := net.SplitHostPort(addr); err == nil {
		return addr
	}
	return net.JoinHostPort(strings.Trim(addr, "[]"), "7946")
}

// create creates a node, with a TLS transport if the flags configure one.
func (c *command) create(config *memberlist.Config) (*memberlist.Memberlist, error) {
	secure, err := c.tlsConfig()
	if err != nil {
		return nil, err
	}
	if secure != nil && config.Transport == nil {
		transport, err := c.tlsTransport(config, secure)
		if err != nil {
			return nil, err
		}
		config.Transport = transport
	}
	list, err := memberlist.Create(config)
	if err != nil && config.Transport != nil {
		_ = config.Transport.Shutdown()
	}
	return list, err
}

// tlsTransport returns a TLS transport. It verifies peer certificates against -tls-name or, if that
// flag is not set, against each node's name.
func (c *command) tlsTransport(config *memberlist.Config, secure *tls.Config) (*memberlist.TLSTransport, error) {
	if len(secure.Certificates) == 0 {
		return nil, errors.New("-tls-cert and -tls-key are required, because TLS nodes authenticate each other")
	}
	options := &memberlist.TLSTransportConfig{
		BindAddr: config.BindAddr, BindPort: config.BindPort, TLS: secure, Logger: log.New(config.LogOutput, "", log.LstdFlags),
	}
	if secure.ServerName == "" {
		options.VerifyPeer = memberlist.VerifyNodeName
	}
	return memberlist.NewTLSTransport(options)
}

func (c *command) agent(ctx context.Context, args []string) (int, error) {
	c.clusterFlags()
	host, _ := os.Hostname()
	name := c.flags.String("name", host, "node `name`, which must be unique in the cluster")
	bind := c.flags.String("bind", "0.0.0.0:7946", "`address` to listen on; port 0 picks a free port")
	join := c.flags.String("join", "", "comma-separated `addresses` of nodes to join")
	page := c.flags.String("http", "", "serve the status page on this `address`")
	if _, err := c.parse(args, 0, 0); err != nil {
		return 0, err
	}
	others, err := parseTargets(*join)
	if err != nil {
		return 0, fmt.Errorf("-join: %w", err)
	}
	config, err := c.config(*name, *bind)
	if err != nil {
		return 0, err
	}
	list, err := c.create(config)
	if err != nil {
		return 0, err
	}
	defer list.Shutdown()
	at := list.LocalNode().Address()
	c.report(map[string]any{"event": "listens", "name": *name, "addr": at}, "node %s is listening on %s", printable(*name), at)
	if *page != "" {
		if err := c.serveStatus(list, *page); err != nil {
			return 0, err
		}
	}
	if *join != "" {
		if _, err := list.JoinContext(ctx, others); err != nil {
			return 0, flattenJoinError(err)
		}
		did := "joined"
		if list.NumMembers() == 1 {
			did = "no other node was found at the -join addresses"
		}
		c.report(map[string]any{"event": "joined", "members": list.NumMembers()}, "%s, %s", did, count(list.NumMembers(), "member"))
	}
	<-ctx.Done()
	if err := list.Leave(5 * time.Second); err != nil {
		return 0, err
	}
	return exitOK, nil
}

// parseTargets splits a list of addresses and gives each one a port. A missing port is the default
// port, regardless of this node's port. Spaces separate addresses only if the list has no other
// separator, because a node name can contain spaces.
func parseTargets(list string) (addrs []string, err error) {
	const separators = ",;\r\n"
	spaces := !strings.ContainsAny(strings.TrimSpace(list), separators)
	for text := range strings.FieldsFuncSeq(list, func(r rune) bool { return strings.ContainsRune(separators, r) || spaces && unicode.IsSpace(r) }) {
		if text = strings.TrimSpace(text); text == "" {
			continue
		}
		name, addr, err := parseTarget(text)
		if err != nil {
			return nil, err
		}
		if name != "" {
			addr = name + "/" + addr
		}
		addrs = append(addrs, addr)
	}
	if list != "" && len(addrs) == 0 {
		return nil, errors.New("the list does not contain an address; check for an unset variable")
	}
	return addrs, nil
}

// flattenJoinError turns an error from Join, which has a line per address, into a single line.
func flattenJoinError(err error) error {
	all := (*multierror.Error)(nil)
	if !errors.As(err, &all) {
		return err
	}
	var texts []string
	for _, one := range all.Errors {
		texts = append(texts, one.Error())
	}
	line := strings.Join(texts, "; ")
	if errors.Is(err, memberlist.ErrTLSMismatch) {
		line += tlsHint
	}
	return errors.New(line)
}

// serveStatus serves the status page until the process exits.
func (c *command) serveStatus(list *memberlist.Memberlist, addr string) error {
	listener, err := net.Listen("tcp", strings.TrimSpace(addr))
	if err != nil {
		return fmt.Errorf("-http: %w (expected an address such as 127.0.0.1:8080 or :8080)", err)
	}
	options := memberlist.StatusOptions{TLSCertFile: c.tls.cert, TLSKeyFile: c.tls.key, TLSCAFile: c.tls.ca}
	server := &http.Server{Handler: list.StatusHandler(options), ReadHeaderTimeout: 10 * time.Second}
	go func() { _ = server.Serve(listener) }()
	url := fmt.Sprintf("http://%s/", listener.Addr())
	c.report(map[string]any{"event": "status page", "url": url}, "status page at %s", url)
	return nil
}

// report prints one line about an agent event, as text or as JSON.
func (c *command) report(fields map[string]any, format string, args ...any) {
	if c.json {
		fields["version"] = jsonVersion
		_ = c.printJSON(fields, "")
		return
	}
	fmt.Fprintf(c.out, format+"\n", args...)
}
