package memberlist

// This file parses seeds. A seed, or entry, is an IP address, a host name or a DNS SRV name, with
// an optional node name and port.

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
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
