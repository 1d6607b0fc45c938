package memberlist

// This file queries name servers directly, for SRV records and for Config.DNSConfigPath. A
// net.Resolver with its own Dial cannot replace it: that resolver takes its options and timeouts
// from the system's file, fails if a server is reachable only over TCP or if a long response cannot
// be repeated over TCP, and drops the addresses that accompany SRV records.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
)

const (
	// ednsUDPSize is the largest UDP response, in bytes, that name servers may send (RFC 6891).
	// Datagrams of this size pass through all networks.
	ednsUDPSize = 1232

	// dnsTCPHeadStart is how long a query over TCP may take before it is also sent over UDP. Many
	// networks drop TCP traffic to name servers.
	dnsTCPHeadStart = 250 * time.Millisecond

	// maxAliasQueries limits the queries that follow one chain of CNAME records, which may be a
	// loop.
	maxAliasQueries = 8
)

// The default of the option "timeout", and the limits of "timeout" and "attempts", as in
// resolv.conf(5).
const (
	defaultDNSTimeout    = 5 * time.Second
	maxDNSTimeoutSeconds = 30
	maxDNSAttempts       = 5
)

// errNoNameServers means that no query was sent, because the file with the name servers is
// unusable.
var errNoNameServers = errors.New("no name servers")

// isNotFound reports whether err means that a name does not exist or lacks the requested records.
func isNotFound(err error) bool {
	var dnsErr *net.DNSError
	return errors.As(err, &dnsErr) && dnsErr.IsNotFound
}

// query requests records of the given types for host from the name servers in r.configPath. Like
// the system resolver, it tries the names of the search list in order. It returns at least one
// usable record, along with the additional records of the responses, or an error. The error
// satisfies isNotFound only if the servers have denied every name, because a name for which they
// failed may exist.
func (r *resolver) query(ctx context.Context, host string, types ...uint16) (records, extra []dns.RR, err error) {
	config, err := r.loadDNSConfig()
	if err != nil {
		return nil, nil, errNoNameServers
	}
	if r.hasLoggedFault.Swap(false) {
		r.log.write(dnsConfigRepaired, r.configPath)
	}
	l := &dnsLookup{
		resolver: r, servers: config.Servers, hasResponded: make(map[serverAndType]bool),
		timeout: time.Duration(config.Timeout) * time.Second, numAttempts: config.Attempts,
	}
	var failure error
	for _, name := range config.NameList(host) {
		if _, valid := dns.IsDomainName(name); !valid {
			continue
		}
		records, extra, err := l.queryName(ctx, name, types)
		if len(records) > 0 {
			return records, extra, nil
		}
		failure = cmp.Or(failure, err)
	}
	if failure != nil {
		r.log.write(nameServersUnresponsive, host, failure)
		return nil, nil, &net.DNSError{
			Err: failure.Error(), UnwrapErr: failure, Name: host, IsTemporary: true, IsTimeout: isTimeout(failure),
		}
	}
	return nil, nil, &net.DNSError{Err: "no such host", Name: host, Server: l.servers[0], IsNotFound: true}
}

// dnsLookup holds what the queries of one lookup share.
type dnsLookup struct {
	resolver    *resolver
	timeout     time.Duration // for one response
	numAttempts int           // how often a query is sent to a server that does not respond
	servers     []string      // in the order in which to query them

	// hasResponded is false for a server that has left all attempts of its first query unanswered.
	// That server is skipped, because every further query would take as long. Each record type has
	// its own entry, because some servers drop only AAAA queries.
	hasResponded map[serverAndType]bool
}

// serverAndType identifies the queries of one record type to one name server.
type serverAndType struct {
	server string
	qtype  uint16
}

// errNoDNSResponse means that no name server has responded to a query.
var errNoDNSResponse = errors.New("no response from the name servers")

// queryName returns the usable records of the given types for a fully qualified name. If there are
// none, the error is nil only if the servers have established that.
func (l *dnsLookup) queryName(ctx context.Context, name string, types []uint16) (records, extra []dns.RR, failure error) {
	isDenied := false
	for _, qtype := range types {
		resp, err := l.queryFollowingAliases(ctx, name, qtype)
		if err != nil {
			failure = cmp.Or(failure, err)
			if errors.Is(err, errNoDNSResponse) {
				break
			}
			continue
		}
		found := recordsOfType(resp.Answer, qtype)
		// An empty response implies nothing about the other types, whereas a response that denies
		// or blocks the name does.
		if failure == nil && (resp.Rcode == dns.RcodeNameError || len(found) > 0) {
			isDenied = true
		}
		records = append(records, slices.DeleteFunc(found, isUnusableAddr)...)
		extra = append(extra, resp.Extra...)
	}
	if isDenied {
		return records, extra, nil
	}
	return records, extra, failure
}

// queryFollowingAliases returns the response to a query. A server that does not recurse may return
// only a CNAME record, and the query is then repeated for the alias's target (RFC 1034, section
// 5.3.3). Such a server may know nothing about the target, so its denial of the target is a
// failure.
func (l *dnsLookup) queryFollowingAliases(ctx context.Context, name string, qtype uint16) (*dns.Msg, error) {
	target := name
	for range maxAliasQueries {
		resp, err := l.queryServers(ctx, dns.Question{Name: target, Qtype: qtype, Qclass: dns.ClassINET})
		if err != nil || len(recordsOfType(resp.Answer, qtype)) > 0 {
			return resp, err
		}
		// An SOA record shows that the server has reached the end of the chain (RFC 2308).
		isComplete := resp.Rcode == dns.RcodeNameError || len(recordsOfType(resp.Ns, dns.TypeSOA)) > 0
		if next := aliasTarget(resp.Answer, target); next != target && !isComplete {
			target = next
			continue
		}
		if target == name {
			return resp, nil
		}
		break
	}
	return nil, fmt.Errorf("the name servers have no %s records for %s, of which %s is an alias",
		dns.TypeToString[qtype], target, name)
}

// queryServers sends a query to each server in order until one gives a definitive response. It then
// repeats the query at the servers that have not responded, as resolv.conf(5) describes.
func (l *dnsLookup) queryServers(ctx context.Context, question dns.Question) (*dns.Msg, error) {
	pending := slices.DeleteFunc(slices.Clone(l.servers), func(server string) bool {
		hasResponded, wasQueried := l.hasResponded[serverAndType{server, question.Qtype}]
		return wasQueried && !hasResponded
	})
	var serverErr error
	networkErr := errNoDNSResponse
	for range l.numAttempts {
		var silent []string
		for _, server := range pending {
			resp, err := l.queryServer(ctx, server, question)
			if err != nil {
				networkErr = fmt.Errorf("%w: %w", errNoDNSResponse, err)
				silent = append(silent, server)
				l.queryLast(server)
				continue
			}
			l.hasResponded[serverAndType{server, question.Qtype}] = true
			if isDefinitive(resp) {
				return resp, nil
			}
			serverErr = fmt.Errorf("name server %s returned %s and no records for %s",
				server, dns.RcodeToString[resp.Rcode], question.Name)
		}
		pending = silent
	}
	for _, server := range pending {
		if key := (serverAndType{server, question.Qtype}); !l.hasResponded[key] {
			l.hasResponded[key] = false
		}
	}
	return nil, cmp.Or(serverErr, networkErr)
}

// queryLast moves a server to the end of the list, so that later queries do not wait for it.
func (l *dnsLookup) queryLast(server string) {
	l.servers = append(slices.DeleteFunc(l.servers, func(s string) bool { return s == server }), server)
}

// queryServer sends a query to one server. It tries TCP first, because a long list of addresses
// does not fit in a datagram, and adds UDP if TCP fails or is slow. A truncated response is used if
// TCP fails, since some records are better than none, unless it is cut inside a record and so
// cannot be parsed.
func (l *dnsLookup) queryServer(ctx context.Context, server string, question dns.Question) (*dns.Msg, error) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var tcpResp *dns.Msg
	tcpEnded := make(chan struct{})
	wg.Go(func() {
		defer close(tcpEnded)
		tcpResp, _ = l.queryOverNetwork(ctx, "tcp", server, question)
		if tcpResp != nil {
			cancel()
		}
	})
	closesWithin(ctx, tcpEnded, l.resolver.tcpHeadStart)
	udpResp, err := l.queryOverNetwork(ctx, "udp", server, question)
	if err == nil && !udpResp.Truncated {
		return udpResp, nil
	}
	<-tcpEnded
	if tcpResp != nil {
		return tcpResp, nil
	}
	return udpResp, err
}

// queryOverNetwork sends a query over one network. It repeats the query without EDNS if the server
// does not implement that extension (RFC 6891, sections 6.2.2 and 7).
func (l *dnsLookup) queryOverNetwork(ctx context.Context, network, server string, question dns.Question) (*dns.Msg, error) {
	newRequest := func() *dns.Msg { return new(dns.Msg).SetQuestion(question.Name, question.Qtype) }
	resp, err := l.exchange(ctx, network, server, newRequest().SetEdns0(ednsUDPSize, false))
	if err == nil && (resp.Rcode == dns.RcodeFormatError || resp.Rcode == dns.RcodeNotImplemented) {
		return l.exchange(ctx, network, server, newRequest())
	}
	return resp, err
}

// exchange sends req on a new connection, and returns either a response or an error. It waits no
// longer than l.timeout or a quarter of the time left until the deadline of ctx, because there must
// be time left for the alternatives.
func (l *dnsLookup) exchange(ctx context.Context, network, server string, req *dns.Msg) (*dns.Msg, error) {
	if err := contextError(ctx); err != nil {
		return nil, err
	}
	timeout := l.timeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/4)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := l.resolver.dial(ctx, network, server)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	client := dns.Client{Timeout: l.timeout}
	resp, _, err := client.ExchangeWithConnContext(ctx, req, &dns.Conn{Conn: conn})
	switch {
	case err != nil:
		return nil, wrapContextError(ctx, err)
	case !resp.Response:
		return nil, fmt.Errorf("name server %s sent a query instead of a response", server)
	}
	return resp, nil
}

// isDefinitive reports whether resp has records or shows that there are none. It does neither if
// the server failed, refused the query, is not responsible for the name, or had no space for any
// record.
func isDefinitive(resp *dns.Msg) bool {
	if resp.Rcode != dns.RcodeSuccess {
		return resp.Rcode == dns.RcodeNameError
	}
	isResponsible := resp.Authoritative || resp.RecursionAvailable
	return len(resp.Answer) > 0 || (isResponsible && !resp.Truncated)
}

// loadDNSConfig reads the file at r.configPath. Servers are returned as "host:port", because each
// may have its own port. Unless the file sets a timeout, it is defaultDNSTimeout or
// Config.TCPTimeout, whichever is shorter, but at least a second. Unless the file has a search list,
// the domain of the machine's host name takes its place, as in Go's resolver.
func (r *resolver) loadDNSConfig() (*dns.ClientConfig, error) {
	const maxFileSize = 1 << 20
	file := readFile(r.configPath, maxFileSize, false)
	if file.err != nil {
		return nil, file.err
	}
	defaults := fmt.Sprintf("options timeout:%d\n", min(defaultDNSTimeout, r.cfg.TCPTimeout)/time.Second)
	text, foreignLine := decodeText(file.text)
	if foreignLine > 0 {
		return nil, fmt.Errorf("%s: %w", r.configPath, encodingError(foreignLine))
	}
	config, err := dns.ClientConfigFromReader(strings.NewReader(defaults + strings.ReplaceAll(text, "\r", "\n")))
	if err != nil {
		return nil, err
	}
	if len(config.Servers) == 0 {
		return nil, fmt.Errorf("no name server in %s", r.configPath)
	}
	config.Search = slices.DeleteFunc(config.Search, func(domain string) bool { return domain == "." })
	if len(config.Search) == 0 {
		config.Search = r.defaultSearchList()
	}
	config.Timeout = min(config.Timeout, maxDNSTimeoutSeconds)
	config.Attempts = min(config.Attempts, maxDNSAttempts)
	for i, server := range config.Servers {
		host, port, err := splitHostPort(server, config.Port)
		if err != nil {
			return nil, fmt.Errorf("name server in %s: %w", r.configPath, err)
		}
		config.Servers[i] = net.JoinHostPort(host, port)
	}
	return config, nil
}

// defaultSearchList returns the domain of the machine's host name, which is everything after the
// first dot (resolv.conf(5)). It returns nil if the name is unknown or does not have a domain.
func (r *resolver) defaultSearchList() []string {
	name, err := r.hostname()
	_, domain, _ := strings.Cut(name, ".")
	if err != nil || domain == "" {
		return nil
	}
	return []string{domain}
}

// recordsOfType returns a new slice with the records that have the given type.
func recordsOfType(records []dns.RR, rrtype uint16) []dns.RR {
	return slices.DeleteFunc(slices.Clone(records), func(rr dns.RR) bool { return rr.Header().Rrtype != rrtype })
}

// aliasTarget returns the name to which the CNAME records lead from name, which is name itself if
// it is not an alias. Servers list the records of a chain in order.
func aliasTarget(records []dns.RR, name string) string {
	for _, rr := range records {
		if alias, ok := rr.(*dns.CNAME); ok && strings.EqualFold(alias.Hdr.Name, name) {
			name = alias.Target
		}
	}
	return name
}

// isUnusableAddr reports whether rr holds an address that cannot belong to another node.
func isUnusableAddr(rr dns.RR) bool {
	ips := recordAddrs([]dns.RR{rr})
	return len(usableAddrs(ips)) < len(ips)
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
