package memberlist

// This file parses seeds. A seed, or entry, is an IP address, a host name or a DNS SRV name, with
// an optional node name, lookup prefix and port.

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"unicode"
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
	node   string // node name before the first slash; may be empty
	lookup lookupKind
	host   string       // name to look up, or the IP address as written in the entry
	port   uint16       // the port in the entry, or else the default port
	ips    []netip.Addr // the host's addresses, if known without a lookup

	// hasSRVPort is set if the entry is an SRV name that is followed by a port.
	hasSRVPort bool
}

// srvPort returns the port to use for an SRV record of t that has recordPort. Port 0 cannot be
// dialed, so it counts as no port.
func (t joinTarget) srvPort(recordPort uint16) uint16 {
	replacesRecords := t.lookup == srvLookup && t.hasSRVPort
	if replacesRecords || recordPort == 0 {
		return t.port
	}
	return recordPort
}

// needsLookup reports whether entry is valid and has a name to look up.
func needsLookup(entry string) bool {
	target, err := parseJoinTarget(entry, maxPort)
	return err == nil && len(target.ips) == 0
}

// lookupKind selects the DNS records that an entry stands for.
type lookupKind uint8

const (
	hostLookup      lookupKind = iota // A and AAAA records
	srvLookup                         // SRV records; a port in the entry replaces their ports
	srvOrHostLookup                   // SRV records with their own ports, or else A and AAAA records
)

// cutLookupPrefix removes the prefix with which Thanos, Mimir, Loki and Alloy select a kind of
// lookup. In those applications, "dnssrvnoa+" leaves the hosts of the SRV records to be resolved
// when they are dialed. A node dials IP addresses, so it treats that prefix like "dnssrv+".
//
// An unknown prefix stays part of the name, because a hosts file may define a name with a plus
// sign. If the lookup then fails, withLookupHint lists the prefixes.
func cutLookupPrefix(text string) (kind lookupKind, rest string, found bool) {
	prefix, rest, hasPlus := strings.Cut(text, "+")
	switch prefix = strings.ToLower(trimSpace(prefix)); {
	case hasPlus && prefix == "dns":
		return hostLookup, trimSpace(rest), true
	case hasPlus && (prefix == "dnssrv" || prefix == "dnssrvnoa"):
		return srvLookup, trimSpace(rest), true
	}
	return hostLookup, text, false
}

// withLookupHint adds a hint to the error of a failed lookup if host is probably mistyped.
func withLookupHint(err error, host string) error {
	switch {
	case strings.Contains(host, "+"):
		return fmt.Errorf("%w (a name can have one of the prefixes dns+, dnssrv+ and dnssrvnoa+)", err)
	case strings.ContainsFunc(host, func(r rune) bool { return r > unicode.MaxASCII }):
		return fmt.Errorf("%w (write a non-ASCII name in its Punycode form, which begins with xn--)", err)
	}
	return err
}

// parseJoinTarget parses an entry of the form "[node/][prefix+]host[:port]", where host is a DNS
// name, an IPv4 address or an IPv6 address.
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
	lookup, rest, hasPrefix := cutLookupPrefix(rest)
	host, port, err := splitHostPort(rest, strconv.Itoa(defaultPort))
	if err != nil {
		return joinTarget{}, err
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil || number == 0 {
		return joinTarget{}, withSuspiciousChar(fmt.Errorf("port %q is not a number from 1 to %d", port, maxPort), port)
	}
	t.lookup = lookup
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
	case lookup == srvLookup && len(t.ips) > 0:
		return t, fmt.Errorf("the IP address %q has no SRV records: give it without a prefix", host)
	case !hasPrefix && isSRVName(host):
		t.lookup = srvOrHostLookup
	}
	t.hasSRVPort = t.lookup != hostLookup && strings.Contains(rest, ":")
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
