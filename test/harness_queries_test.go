package test

// This file holds the harness's queries about what nodes know.

import (
	"net"
	"slices"
	"strings"

	"github.com/memberlist/memberlist"
)

// statusOf returns what m knows about the named node, or nil.
func statusOf(m *memberlist.Memberlist, name string) *memberlist.NodeStatus {
	for _, s := range m.Snapshot() {
		if s.Node.Name == name {
			return &s
		}
	}
	return nil
}

// nodeOf returns m's record of the named node, which must exist.
func nodeOf(m *memberlist.Memberlist, name string) *memberlist.Node { return &statusOf(m, name).Node }

// incarnationOf returns the incarnation that m has for the named node, or 0.
func incarnationOf(m *memberlist.Memberlist, name string) uint32 {
	if s := statusOf(m, name); s != nil {
		return s.Incarnation
	}
	return 0
}

// sees reports whether the named node is in the given state in m's view.
func sees(m *memberlist.Memberlist, name string, state memberlist.NodeStateType) bool {
	s := statusOf(m, name)
	return s != nil && s.Node.State == state
}

// numSeeing returns how many of the nodes see the named node in the given state.
func numSeeing(nodes []*memberlist.Memberlist, name string, state memberlist.NodeStateType) (n int) {
	for _, m := range nodes {
		if sees(m, name, state) {
			n++
		}
	}
	return n
}

// allAlive reports whether each of the nodes sees all of them as alive.
func allAlive(nodes []*memberlist.Memberlist) bool {
	return !slices.ContainsFunc(names(nodes), func(name string) bool {
		return numSeeing(nodes, name, memberlist.StateAlive) < len(nodes)
	})
}

// memberNames returns the sorted names of m's members.
func memberNames(m *memberlist.Memberlist) (list []string) {
	for _, n := range m.Members() {
		list = append(list, n.Name)
	}
	slices.Sort(list)
	return list
}

// names returns the names of the nodes.
func names(nodes []*memberlist.Memberlist) (list []string) {
	for _, m := range nodes {
		list = append(list, m.LocalNode().Name)
	}
	return list
}

// addresses returns the advertised addresses of the nodes.
func addresses(nodes ...*memberlist.Memberlist) (list []string) {
	for _, m := range nodes {
		list = append(list, m.LocalNode().Address())
	}
	return list
}

// udpAddr returns the address of n in the form that Ping takes.
func udpAddr(n *memberlist.Node) net.Addr { return &net.UDPAddr{IP: n.Addr, Port: int(n.Port)} }

// metricValues returns the metrics of a node that has no Config.MetricLabels. A key is the name
// without its prefix, followed by the value of the first label if there is one.
func metricValues(m *memberlist.Memberlist) map[string]float64 {
	values := make(map[string]float64)
	for _, v := range m.Metrics() {
		name := strings.TrimPrefix(v.Name, "memberlist_")
		if len(v.Labels) > 0 {
			name += " " + v.Labels[1]
		}
		values[name] = v.Value
	}
	return values
}
