package main

// This file implements the agent command.

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"time"
	"unicode"

	"github.com/hashicorp/go-multierror"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

func (c *command) agent(ctx context.Context, args []string) (int, error) {
	c.nodeFlags()
	c.flags.Lookup("key-file").Usage = "`file` or pipe, such as /dev/stdin, with one key per line; the first is the primary key"
	c.flags.Lookup("timeout").Usage = "this `duration` is ignored, because the agent uses the timeouts of DefaultLANConfig"
	c.flags.Lookup("tls-name").Usage = "`name` to verify in the nodes' certificates (default: the node's name)"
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
	c.report(map[string]any{"event": "listens", "name": *name, "addr": at}, "node %s is listening on %s", text.Printable(*name), at)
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
		c.report(map[string]any{"event": "joined", "members": list.NumMembers()}, "%s, %s", did, text.Count(list.NumMembers(), "member"))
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
	for arg := range strings.FieldsFuncSeq(list, func(r rune) bool { return strings.ContainsRune(separators, r) || spaces && unicode.IsSpace(r) }) {
		if arg = strings.TrimSpace(arg); arg == "" {
			continue
		}
		if _, _, isSRV := cutSRVPrefix(arg); isSRV {
			addrs = append(addrs, arg) // the records supply the ports
			continue
		}
		name, addr, err := parseTarget(arg)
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
		fields["version"] = text.JSONVersion
		_ = text.WriteJSONLine(c.out, fields)
		return
	}
	fmt.Fprintf(c.out, format+"\n", args...)
}
