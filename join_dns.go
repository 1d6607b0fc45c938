package memberlist

// This file queries name servers directly, for SRV records and for Config.DNSConfigPath. A
// net.Resolver with its own Dial cannot replace it: that resolver takes its options and timeouts
// from the system's file, fails if a server is reachable only over TCP or if a long response cannot
// be repeated over TCP, and drops the addresses that accompany SRV records.

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// ednsUDPSize is the largest UDP response, in bytes, that name servers may send (RFC 6891).
// Datagrams of this size pass through all networks.
const ednsUDPSize = 1232

// dnsQueryTimeout limits a single DNS query. Many networks drop TCP traffic to name servers, and
// there must be time left for the alternatives.
const dnsQueryTimeout = 2 * time.Second

// query requests records of the given types for host from the name servers in r.configPath. Like
// the system resolver, it tries the names of the search list in order. extra holds the additional
// records of the responses. notFound is non-nil only if the servers responded, and there are either
// no such records or only unusable addresses.
func (r *resolver) query(ctx context.Context, host string, types ...uint16) (records, extra []dns.RR, notFound error) {
	config, err := r.loadDNSConfig()
	if err != nil {
		return nil, nil, nil
	}
	hasWantedType := func(rr dns.RR) bool { return slices.Contains(types, rr.Header().Rrtype) }
	isUsable := func(rr dns.RR) bool {
		ips := recordAddrs([]dns.RR{rr})
		return hasWantedType(rr) && len(usableAddrs(ips)) == len(ips)
	}
	// Some servers drop only AAAA queries. Each type therefore has its own list of servers, so that
	// a server that does not respond to one type is still queried for the types before it.
	servers := make([][]string, len(types))
	for i := range servers {
		servers[i] = slices.Clone(config.Servers)
	}
	for _, name := range config.NameList(host) {
		if _, valid := dns.IsDomainName(name); !valid {
			continue
		}
		numResponses := 0
		for i, t := range types {
			servers[i] = slices.DeleteFunc(servers[i], func(server string) bool {
				return !slices.Contains(servers[0], server)
			})
			if len(servers[i]) == 0 {
				continue
			}
			req := new(dns.Msg).SetQuestion(name, t).SetEdns0(ednsUDPSize, false)
			resp, err := r.queryServers(ctx, &servers[i], req)
			if err != nil {
				r.log.write(nameServersUnresponsive, host, err)
				if len(servers[0]) == 0 {
					return records, extra, nil
				}
				continue
			}
			// An empty response implies nothing about the other types, whereas a response that
			// denies or blocks the name does.
			numResponses++
			if numResponses == len(types) || resp.Rcode == dns.RcodeNameError ||
				slices.ContainsFunc(resp.Answer, hasWantedType) {
				notFound = &net.DNSError{Err: "no such host", Name: host, Server: servers[i][0], IsNotFound: true}
			}
			records = append(records, resp.Answer...)
			extra = append(extra, resp.Extra...)
		}
		if slices.ContainsFunc(records, isUsable) {
			return records, extra, nil
		}
	}
	return records, extra, notFound
}

// queryServers sends req to each server in order until one gives a definitive response. It tries
// TCP first, because a long list of addresses does not fit in a datagram, and then UDP. A truncated
// response is accepted, since some records are better than none. A server that does not respond is
// removed from *servers, because every further query to it would take as long.
func (r *resolver) queryServers(ctx context.Context, servers *[]string, req *dns.Msg) (resp *dns.Msg, err error) {
	for i := 0; i < len(*servers); {
		for _, network := range []string{"tcp", "udp"} {
			if resp, err = r.queryServer(ctx, network, (*servers)[i], req); resp != nil {
				break
			}
		}
		switch {
		case err == nil:
			return resp, nil
		case resp == nil:
			*servers = slices.Delete(*servers, i, i+1)
		default:
			i++
		}
	}
	return nil, err
}

// queryServer sends req to one server. It waits no longer than dnsQueryTimeout, Config.TCPTimeout,
// or a quarter of the time left until the deadline of ctx.
//
// It returns both a response and an error if the server responded but could not help: it failed,
// refused the query, is not responsible for the name, or had no space for any record.
func (r *resolver) queryServer(ctx context.Context, network, server string, req *dns.Msg) (*dns.Msg, error) {
	timeout := min(r.cfg.TCPTimeout, r.queryTimeout)
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/4)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := r.dial(ctx, network, server)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	client := dns.Client{Timeout: r.queryTimeout}
	resp, _, err := client.ExchangeWithConnContext(ctx, req, &dns.Conn{Conn: conn})
	switch {
	case err != nil:
		return nil, wrapContextError(ctx, err)
	case !resp.Response:
		return nil, fmt.Errorf("name server %s sent a query instead of a response", server)
	case resp.Rcode == dns.RcodeNameError, len(resp.Answer) > 0 && resp.Rcode == dns.RcodeSuccess:
		return resp, nil
	case resp.Rcode != dns.RcodeSuccess, resp.Truncated, !resp.Authoritative && !resp.RecursionAvailable:
		return resp, fmt.Errorf("name server %s returned %s and no records", server, dns.RcodeToString[resp.Rcode])
	}
	return resp, nil
}

// loadDNSConfig reads the file at r.configPath. Servers are returned as "host:port", because each
// may have its own port.
func (r *resolver) loadDNSConfig() (*dns.ClientConfig, error) {
	const maxFileSize = 1 << 20
	file := readFile(r.configPath, maxFileSize, false)
	if file.err != nil {
		return nil, file.err
	}
	text := strings.ReplaceAll(stripEncodingMarks(file.text), "\r", "\n")
	config, err := dns.ClientConfigFromReader(strings.NewReader(text))
	if err != nil {
		return nil, err
	}
	if len(config.Servers) == 0 {
		return nil, fmt.Errorf("no name server in %s", r.configPath)
	}
	for i, server := range config.Servers {
		host, port, err := splitHostPort(server, config.Port)
		if err != nil {
			return nil, fmt.Errorf("name server in %s: %w", r.configPath, err)
		}
		config.Servers[i] = net.JoinHostPort(host, port)
	}
	return config, nil
}

// recordAddrs returns the IP addresses in the A and AAAA records.
func recordAddrs(records []dns.RR) (ips []netip.Addr) {
	for _, rr := range records {
		var raw net.IP
		switch rr := rr.(type) {
		case *dns.A:
			raw = rr.A
		case *dns.AAAA:
			raw = rr.AAAA
		}
		if ip, ok := netip.AddrFromSlice(raw); ok {
			ips = append(ips, ip)
		}
	}
	return ips
}
