package memberlist

// This file parses seeds and resolves them to addresses. A seed, or entry, is an IP address, a host
// name or a DNS SRV name, with an optional node name and port.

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
	"time"
	"unicode"

	"github.com/miekg/dns"
)

// splitEntries normalizes a seed list: it trims white space and drops empty entries. An element
// that contains commas, semicolons or line breaks, as users type them into a flag or a file, is
// split into several entries.
func splitEntries(list []string) []string {
	var entries []string
	for _, text := range list {
		parts := []string{text}
		if !isSingleEntry(text) {
			parts = strings.FieldsFunc(text, isSeparator)
		}
		for _, part := range parts {
			part = trimSpace(part)
			if part != "" {
				entries = append(entries, part)
			}
		}
	}
	return entries
}

// isSingleEntry reports whether text is one entry even if it contains separators. That is the case
// if the separators are all in the node name, before the slash, and the text before the first one
// is not a valid entry by itself.
func isSingleEntry(text string) bool {
	name, host, named := strings.Cut(text, "/")
	parts := strings.FieldsFunc(name, isSeparator)
	if !named || len(parts) == 0 || strings.ContainsFunc(host, isSeparator) {
		return false
	}
	_, err := parseJoinTarget(parts[0], maxPort)
	return err != nil
}

// joinTarget is a parsed seed entry, or one of the hosts that an SRV entry expands to.
type joinTarget struct {
	node string // node name before the first slash; may be empty
	host string // name to look up, or the IP address as written in the entry
	port uint16
	ips  []netip.Addr // the host's addresses, if known without a lookup
}

// parseJoinTarget parses an entry of the form "[node/]host[:port]", where host is a host name, an
// IPv4 address or an IPv6 address.
func parseJoinTarget(entry string, defaultPort int) (joinTarget, error) {
	var t joinTarget
	rest := trimSpace(entry)
	if scheme, _, ok := strings.Cut(rest, "://"); ok {
		return joinTarget{}, fmt.Errorf("%q is a URL: give the host and the port without %q", rest, scheme+"://")
	}
	if node, afterSlash, ok := strings.Cut(rest, "/"); ok {
		t.node = trimSpace(node)
		ip, port, _ := splitHostPort(t.node, "")
		_, ipErr := netip.ParseAddr(ip)
		if _, prefixLenErr := strconv.ParseUint(afterSlash, 10, 8); ipErr == nil && prefixLenErr == nil {
			return joinTarget{}, fmt.Errorf("%q is a network: give the address of a node", rest)
		}
		if (ipErr == nil || port != "") &&
			(strings.EqualFold(afterSlash, "tcp") || strings.EqualFold(afterSlash, "udp")) {
			return joinTarget{}, fmt.Errorf("%q names a protocol: give the host and the port without %q",
				rest, "/"+afterSlash)
		}
		rest = trimSpace(afterSlash)
		switch {
		case t.node == "":
			return joinTarget{}, errEmptyNodeName
		case rest == "":
			return joinTarget{}, fmt.Errorf("nothing follows the slash in %q", trimSpace(entry))
		}
	}
	host, port, err := splitHostPort(rest, strconv.Itoa(defaultPort))
	if err != nil {
		return joinTarget{}, err
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil || number == 0 {
		return joinTarget{}, withSuspiciousChar(fmt.Errorf("port %q is not a number from 1 to %d", port, maxPort), port)
	}
	t.host = host
	t.port = uint16(number)
	if ip, err := netip.ParseAddr(host); err == nil {
		t.ips = []netip.Addr{ip.Unmap()}
	}
	switch {
	case host == "":
		return t, errors.New("host name is empty")
	case strings.ContainsAny(host, "[]\"',;/"), strings.ContainsFunc(host, isBlank),
		len(t.ips) == 0 && (strings.Contains(host, ":") || suspiciousChar(host) != ""):
		return t, withSuspiciousChar(fmt.Errorf("%q is neither a host name nor an IP address", host), host)
	}
	return t, nil
}

// splitHostPort splits "host:port", and returns defaultPort if s has no port. A host in brackets
// has a port if a colon follows the closing bracket. Any other host has a port if s contains
// exactly one colon, so a bare IPv6 address has no port and "host:" has an empty one.
func splitHostPort(s, defaultPort string) (host, port string, err error) {
	if !strings.HasPrefix(s, "[") {
		host, port, _ = strings.Cut(s, ":")
		if strings.Count(s, ":") == 1 {
			return host, port, nil
		}
		return s, defaultPort, nil
	}
	host, rest, closed := strings.Cut(s[1:], "]")
	if !closed {
		return "", "", fmt.Errorf("missing ']' in %q", s)
	}
	if rest == "" {
		return host, defaultPort, nil
	}
	port, hasPort := strings.CutPrefix(rest, ":")
	if !hasPort {
		return "", "", fmt.Errorf("expected a port after ']', found %q", rest)
	}
	return host, port, nil
}

// isSRVName reports whether host has the form of an SRV name, "_service._proto.name".
func isSRVName(host string) bool {
	labels := strings.SplitN(host, ".", 3)
	return len(labels) == 3 && strings.HasPrefix(labels[0], "_") && strings.HasPrefix(labels[1], "_") && labels[2] != ""
}

// Limits on the number of hosts, and of their addresses, that are used from one SRV name.
const (
	maxSRVTargets = 128
	maxSRVAddrs   = 1024
)

// systemDNSConfig is the configuration file of the system resolver.
const systemDNSConfig = "/etc/resolv.conf"

// ednsUDPSize is the largest UDP response, in bytes, that name servers may send (RFC 6891).
// Datagrams of this size pass through all networks.
const ednsUDPSize = 1232

// dnsQueryTimeout limits a single DNS query. Many networks drop TCP traffic to name servers, and
// there must be time left for the alternatives.
const dnsQueryTimeout = 2 * time.Second

// resolver resolves the entries of Join and Config.Seeds to addresses. It does not cache, so every
// call sees the current DNS records. It is safe for concurrent use.
type resolver struct {
	cfg        *Config
	log        *logger
	configPath string // a file in resolv.conf format

	// Tests replace these fields.
	queryTimeout time.Duration
	dial         func(ctx context.Context, network, addr string) (net.Conn, error)
	systemIPs    func(ctx context.Context, network, host string) ([]netip.Addr, error)
	systemSRV    func(ctx context.Context, service, proto, name string) (string, []*net.SRV, error)
	hostsFileIPs func(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// newResolver returns a resolver for cfg. It logs a warning if Config.DNSConfigPath is unusable.
func newResolver(cfg *Config, log *logger) *resolver {
	r := &resolver{
		cfg:          cfg,
		log:          log,
		configPath:   cmp.Or(cfg.DNSConfigPath, systemDNSConfig),
		queryTimeout: dnsQueryTimeout,
		dial:         new(net.Dialer).DialContext,
		systemIPs:    net.DefaultResolver.LookupNetIP,
		systemSRV:    net.DefaultResolver.LookupSRV,
		hostsFileIPs: (&net.Resolver{PreferGo: true, Dial: failDial}).LookupNetIP,
	}
	if !r.hasCustomServers() {
		if net.DefaultResolver.Dial != nil {
			r.dial = net.DefaultResolver.Dial
		}
	} else if _, err := r.loadDNSConfig(); err != nil {
		log.write(dnsConfigUnusable, err)
	}
	return r
}

// resolve returns the addresses of a seed entry, each with the entry's node name. If the host is an
// SRV name that has records, their hosts and ports are used and the entry's port is ignored. Hosts
// that cannot be resolved are skipped, and resolve fails only if none remain. A failed lookup is
// reported as an *UnreachableError.
//
// isRetry means that no node responded at the addresses from an earlier call. The addresses that
// accompany SRV records can be incomplete, so a retry ignores them and looks up each host.
func (r *resolver) resolve(ctx context.Context, entry string, isRetry bool) ([]Address, error) {
	target, err := parseJoinTarget(entry, r.cfg.defaultPeerPort())
	if err != nil {
		return nil, err
	}
	if isSRVName(target.host) {
		if hosts := r.lookupSRV(ctx, target, isRetry); len(hosts) > 0 {
			return r.resolveSRVTargets(ctx, entry, hosts)
		}
	}
	return r.resolveTarget(ctx, target)
}

// fallback returns the address to try when no node is listening at addr, which entry resolved to. A
// fallback exists only if the entry lacks a port and the system chose the local node's port. The
// peer is then expected at the default port, but may have been given the same port as the local
// node.
func (r *resolver) fallback(entry string, addr Address) (Address, bool) {
	target, err := parseJoinTarget(entry, r.cfg.BindPort)
	at, _ := netip.ParseAddrPort(addr.Addr)
	if err != nil || target.port == at.Port() || isSRVName(target.host) {
		return Address{}, false
	}
	return Address{Addr: netip.AddrPortFrom(at.Addr(), target.port).String(), Name: addr.Name}, true
}

// resolveSRVTargets resolves the hosts of an SRV entry concurrently and returns their addresses in
// order. It fails only if no host can be resolved.
func (r *resolver) resolveSRVTargets(ctx context.Context, entry string, hosts []joinTarget) ([]Address, error) {
	found, errs := mapConcurrently(hosts, func(t joinTarget) ([]Address, error) {
		addrs, err := r.resolveTarget(ctx, t)
		if err != nil {
			r.log.write(hostUnresolved, t.host, entry, err)
		}
		return addrs, err
	})
	if len(found) == 0 {
		return nil, errs[len(errs)-1]
	}
	return found[:min(len(found), maxSRVAddrs)], nil
}

// resolveTarget returns the addresses of a single host, looking it up if necessary. It returns at
// least one address or an error.
func (r *resolver) resolveTarget(ctx context.Context, t joinTarget) (list []Address, err error) {
	if len(t.ips) == 0 {
		t.ips, err = r.lookupIPs(ctx, t.host)
		t.ips = usableAddrs(t.ips)
		if err == nil && len(t.ips) == 0 {
			err = errors.New("no addresses found")
		}
		if err != nil {
			if strings.ContainsFunc(t.host, func(r rune) bool { return r > unicode.MaxASCII }) {
				err = fmt.Errorf("%w (write a non-ASCII name in its Punycode form, which begins with xn--)", err)
			}
			return nil, &UnreachableError{Addr: t.host, Err: wrapContextError(ctx, err)}
		}
	}
	for _, ip := range t.ips {
		list = append(list, Address{Addr: netip.AddrPortFrom(ip, t.port).String(), Name: t.node})
	}
	return list, nil
}

// lookupIPs returns the IP addresses of host. It normally uses the system resolver. With custom
// name servers, it tries the hosts file, then those servers, and the system resolver only if they
// do not respond. If they respond that the name does not exist, that is final, because the same
// name may refer to a different machine elsewhere.
func (r *resolver) lookupIPs(ctx context.Context, host string) ([]netip.Addr, error) {
	if r.hasCustomServers() {
		if ips, err := r.hostsFileIPs(ctx, "ip", host); err == nil {
			return ips, nil
		}
		records, _, notFound := r.query(ctx, host, dns.TypeA, dns.TypeAAAA)
		if ips := usableAddrs(recordAddrs(records)); len(ips) > 0 || notFound != nil {
			return ips, notFound
		}
	}
	return r.systemIPs(ctx, "ip", host)
}

// lookupSRV returns the hosts in the SRV records of target. It queries the name servers directly,
// because the system resolver does not return the addresses that accompany the records, and uses
// the system resolver only as a fallback.
func (r *resolver) lookupSRV(ctx context.Context, target joinTarget, isRetry bool) []joinTarget {
	records, extra, notFound := r.query(ctx, target.host, dns.TypeSRV)
	if isRetry {
		extra = nil
	}
	ips := make(map[string][]netip.Addr)
	for _, rr := range extra {
		host := strings.ToLower(rr.Header().Name)
		ips[host] = append(ips[host], recordAddrs([]dns.RR{rr})...)
	}
	var found []joinTarget
	for _, rr := range records {
		if srv, ok := rr.(*dns.SRV); ok {
			addrs := usableAddrs(ips[strings.ToLower(srv.Target)])
			found = append(found, joinTarget{target.node, srv.Target, srv.Port, addrs})
		}
	}
	if len(found) == 0 && notFound == nil {
		_, records, err := r.systemSRV(ctx, "", "", target.host)
		if err != nil {
			r.log.write(noSRVRecords, target.host, err)
		}
		for _, srv := range records {
			found = append(found, joinTarget{node: target.node, host: srv.Target, port: srv.Port})
		}
	}
	return found[:min(len(found), maxSRVTargets)]
}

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

// hasCustomServers reports whether Config.DNSConfigPath selects name servers other than the
// system's.
func (r *resolver) hasCustomServers() bool { return r.configPath != systemDNSConfig }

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

// failDial is a dial function that always fails. It restricts a net.Resolver to the hosts file.
func failDial(context.Context, string, string) (net.Conn, error) {
	return nil, errors.New("DNS queries are disabled")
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

// usableAddrs returns ips in order, without duplicates and with IPv4 addresses in their 4-byte
// form. It drops addresses that cannot belong to another node. For example, a name server that
// blocks a name returns 0.0.0.0, which would reach the local node.
func usableAddrs(ips []netip.Addr) []netip.Addr {
	seen := make(map[netip.Addr]bool, len(ips))
	var list []netip.Addr
	for _, ip := range ips {
		ip = ip.Unmap()
		if !seen[ip] && !ip.IsUnspecified() && !ip.IsMulticast() {
			seen[ip] = true
			list = append(list, ip)
		}
	}
	return list
}
