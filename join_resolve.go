package memberlist

// This file resolves seeds to addresses, with the system resolver or the name servers in
// Config.DNSConfigPath.

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// Limits on the number of hosts, and of their addresses, that are used from one SRV name.
const (
	maxSRVTargets = 128
	maxSRVAddrs   = 1024
)

// systemDNSConfig is the configuration file of the system resolver.
const systemDNSConfig = "/etc/resolv.conf"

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

// resolve returns the addresses of a seed entry, each with the entry's node name. Hosts of SRV
// records that cannot be resolved are skipped, and resolve fails only if none remain. A failed
// lookup is reported as an *UnreachableError.
//
// isRetry means that no node responded at the addresses from an earlier call. The addresses that
// accompany SRV records can be incomplete, so a retry ignores them and looks up each host.
func (r *resolver) resolve(ctx context.Context, entry string, isRetry bool) ([]Address, error) {
	target, err := parseJoinTarget(entry, r.cfg.defaultPeerPort())
	if err != nil {
		return nil, err
	}
	if target.lookup == hostLookup {
		return r.resolveTarget(ctx, target)
	}
	hosts, err := r.lookupSRV(ctx, target, isRetry)
	switch {
	case err == nil:
		return r.resolveSRVTargets(ctx, entry, hosts)
	case target.lookup == srvOrHostLookup:
		return r.resolveTarget(ctx, target)
	}
	return nil, lookupError(ctx, target.host, err)
}

// lookupError returns the error to report if the lookup of host failed with err.
func lookupError(ctx context.Context, host string, err error) error {
	return &UnreachableError{Addr: host, Err: wrapContextError(ctx, withLookupHint(err, host))}
}

// fallback returns the address to try when no node is listening at addr, which entry resolved to. A
// fallback exists only if the entry lacks a port and the system chose the local node's port. The
// peer is then expected at the default port, but may have been given the same port as the local
// node.
func (r *resolver) fallback(entry string, addr Address) (Address, bool) {
	target, err := parseJoinTarget(entry, r.cfg.BindPort)
	at, _ := netip.ParseAddrPort(addr.Addr)
	if err != nil || target.port == at.Port() || target.lookup != hostLookup {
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
			return nil, lookupError(ctx, t.host, err)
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

// lookupSRV returns the hosts in the SRV records of target, or an error if there are none. It
// queries the name servers directly, because the system resolver does not return the addresses that
// accompany the records, and uses the system resolver only as a fallback.
func (r *resolver) lookupSRV(ctx context.Context, target joinTarget, isRetry bool) ([]joinTarget, error) {
	records, extra, err := r.query(ctx, target.host, dns.TypeSRV)
	if isRetry {
		extra = nil
	}
	ips := make(map[string][]netip.Addr)
	for _, rr := range extra {
		host := strings.ToLower(rr.Header().Name)
		ips[host] = append(ips[host], recordAddrs([]dns.RR{rr})...)
	}
	var found []joinTarget
	add := func(host string, port uint16) {
		if target.lookup == srvLookup {
			port = cmp.Or(target.port, port)
		}
		addrs := usableAddrs(ips[strings.ToLower(host)])
		found = append(found, joinTarget{node: target.node, host: host, port: port, ips: addrs})
	}
	for _, rr := range records {
		if srv, ok := rr.(*dns.SRV); ok {
			add(srv.Target, srv.Port)
		}
	}
	if len(found) == 0 && err == nil {
		var records []*net.SRV
		if _, records, err = r.systemSRV(ctx, "", "", target.host); err != nil {
			r.log.write(noSRVRecords, target.host, err)
		}
		for _, srv := range records {
			add(srv.Target, srv.Port)
		}
	}
	if len(found) == 0 {
		return nil, cmp.Or(err, errors.New("no SRV records found"))
	}
	return found[:min(len(found), maxSRVTargets)], nil
}

// hasCustomServers reports whether Config.DNSConfigPath selects name servers other than the
// system's.
func (r *resolver) hasCustomServers() bool { return r.configPath != systemDNSConfig }

// failDial is a dial function that always fails. It restricts a net.Resolver to the hosts file.
func failDial(context.Context, string, string) (net.Conn, error) {
	return nil, errors.New("DNS queries are disabled")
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
