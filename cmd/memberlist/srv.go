package main

// This file resolves addresses with the prefix dnssrv+ or dnssrvnoa+ to the nodes in their SRV
// records. The library's parser handles dns+, and Join handles all prefixes for the agent.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// maxNodesPerName limits how many nodes of one SRV name or host name are queried as given addresses.
const maxNodesPerName = 128

// cutSRVPrefix splits "[name/]dnssrv+address", and reports whether text has that form.
func cutSRVPrefix(arg string) (name, addr string, found bool) {
	name, rest := splitName(arg)
	prefix, addr, hasPlus := strings.Cut(rest, "+")
	prefix = strings.ToLower(strings.TrimSpace(prefix))
	return name, addr, hasPlus && (prefix == "dnssrv" || prefix == "dnssrvnoa")
}

// resolveSRV returns the addresses of the nodes that text stands for, in the order of RFC 2782. The
// result is text itself unless it has an SRV prefix.
func (c *command) resolveSRV(ctx context.Context, arg string) ([]string, error) {
	name, addr, found := cutSRVPrefix(arg)
	if !found {
		return []string{arg}, nil
	}
	_, parsed, err := parseTarget(addr)
	if err != nil {
		return nil, err
	}
	host, port, _ := net.SplitHostPort(parsed)
	hasPort := strings.Contains(addr, ":")
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	_, records, err := c.resolver.LookupSRV(ctx, "", "", host)
	// The target "." means that the service is not available.
	records = slices.DeleteFunc(records, func(srv *net.SRV) bool { return srv.Target == "." })
	if len(records) == 0 {
		return nil, fmt.Errorf("%s: %w", text.Printable(arg), cmp.Or(err, errors.New("no SRV records found")))
	}
	var addrs []string
	for _, srv := range records {
		addr := net.JoinHostPort(srv.Target, port)
		if !hasPort && srv.Port != 0 {
			addr = net.JoinHostPort(srv.Target, strconv.Itoa(int(srv.Port)))
		}
		if name != "" {
			addr = name + "/" + addr
		}
		addrs = append(addrs, addr)
	}
	return addrs, nil
}

// parseAddrs is parse for a command whose arguments are all addresses. It replaces each SRV name
// with its first maxNodesPerName nodes, and returns the others as surplus.
func (c *command) parseAddrs(ctx context.Context, args []string, least, most int) (addrs, surplus []string, err error) {
	given, err := c.parse(args, least, most)
	if err != nil {
		return nil, nil, err
	}
	for _, arg := range given {
		nodes, err := c.resolveSRV(ctx, arg)
		if err != nil {
			return nil, nil, err
		}
		numUsed := min(len(nodes), maxNodesPerName)
		addrs = append(addrs, nodes[:numUsed]...)
		surplus = append(surplus, nodes[numUsed:]...)
	}
	return addrs, surplus, nil
}

// parseFirstAddr is parse for a command whose first argument is the address of one node. It
// replaces an SRV name with the first of its nodes that is reachable, or else with the last one.
func (c *command) parseFirstAddr(ctx context.Context, args []string, most int) ([]string, error) {
	given, err := c.parse(args, 1, most)
	if err != nil {
		return nil, err
	}
	addrs, err := c.resolveSRV(ctx, given[0])
	if err != nil {
		return nil, err
	}
	addrs = addrs[:min(len(addrs), maxNodesPerName)]
	for len(addrs) > 1 {
		if _, err := c.peek(ctx, addrs[0]); !errors.As(err, new(*memberlist.UnreachableError)) {
			break
		}
		addrs = addrs[1:]
	}
	return append([]string{addrs[0]}, given[1:]...), nil
}
