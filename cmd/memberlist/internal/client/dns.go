package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// This file resolves host names, and addresses with the prefix dnssrv+ or dnssrvnoa+. The library's
// parser handles dns+, and Join handles all prefixes for the agent.

// MaxNodesPerName limits how many nodes of one SRV name or host name are queried as given addresses.
const MaxNodesPerName = 128

// LookupAddrs returns the addresses of "host:port", with the IPv4 addresses first.
func (c *Client) LookupAddrs(ctx context.Context, addr string) ([]netip.AddrPort, error) {
	host, port, _ := net.SplitHostPort(addr)
	ips, err := c.network.Resolver.LookupIPAddr(ctx, host)
	var addrs []netip.AddrPort
	for _, ip := range ips {
		at, err := netip.ParseAddrPort(net.JoinHostPort(ip.String(), port))
		if err == nil && !slices.Contains(addrs, at) {
			addrs = append(addrs, at)
		}
	}
	slices.SortStableFunc(addrs, func(a, b netip.AddrPort) int { return a.Addr().BitLen() - b.Addr().BitLen() })
	return addrs, err
}

// HasSRVPrefix reports whether target stands for the nodes in SRV records.
func HasSRVPrefix(target string) bool {
	_, _, found := cutSRVPrefix(target)
	return found
}

// cutSRVPrefix splits "[name/]dnssrv+address", and reports whether target has that form.
func cutSRVPrefix(target string) (name, addr string, found bool) {
	name, rest := SplitName(target)
	prefix, addr, hasPlus := strings.Cut(rest, "+")
	prefix = strings.ToLower(strings.TrimSpace(prefix))
	return name, addr, hasPlus && (prefix == "dnssrv" || prefix == "dnssrvnoa")
}

// ExpandTargets replaces each SRV name among the targets with its first MaxNodesPerName nodes, and
// returns its other nodes as surplus.
func (c *Client) ExpandTargets(ctx context.Context, targets []string) (expanded, surplus []string, err error) {
	for _, target := range targets {
		nodes, err := c.resolveSRV(ctx, target)
		if err != nil {
			return nil, nil, err
		}
		numUsed := min(len(nodes), MaxNodesPerName)
		expanded = append(expanded, nodes[:numUsed]...)
		surplus = append(surplus, nodes[numUsed:]...)
	}
	return expanded, surplus, nil
}

// ChooseTarget replaces an SRV name with the first of its nodes that is reachable, or else with the
// last one. It returns any other target as it is.
func (c *Client) ChooseTarget(ctx context.Context, target string) (string, error) {
	nodes, _, err := c.ExpandTargets(ctx, []string{target})
	if err != nil {
		return "", err
	}
	for _, node := range nodes[:len(nodes)-1] {
		if _, err := c.List(ctx, node); !IsUnreachable(err) {
			return node, nil
		}
	}
	return nodes[len(nodes)-1], nil
}

// resolveSRV returns the nodes that target stands for, in the order of RFC 2782. The result is
// target itself unless it has an SRV prefix.
func (c *Client) resolveSRV(ctx context.Context, target string) ([]string, error) {
	name, addr, found := cutSRVPrefix(target)
	if !found {
		return []string{target}, nil
	}
	_, parsed, err := ParseTarget(addr)
	if err != nil {
		return nil, err
	}
	host, port, _ := net.SplitHostPort(parsed)
	hasPort := strings.Contains(addr, ":")
	ctx, cancel := context.WithTimeout(ctx, c.options.Timeout)
	defer cancel()
	_, records, err := c.network.Resolver.LookupSRV(ctx, "", "", host)
	// The target "." means that the service is not available.
	records = slices.DeleteFunc(records, func(srv *net.SRV) bool { return srv.Target == "." })
	if len(records) == 0 {
		return nil, fmt.Errorf("%s: %w", target, cmp.Or(err, errors.New("no SRV records found")))
	}
	var nodes []string
	for _, srv := range records {
		node := net.JoinHostPort(srv.Target, port)
		if !hasPort && srv.Port != 0 {
			node = net.JoinHostPort(srv.Target, strconv.Itoa(int(srv.Port)))
		}
		if name != "" {
			node = name + "/" + node
		}
		nodes = append(nodes, node)
	}
	return nodes, nil
}
