package main

// This file implements the members command, and the filters and the table that diff and watch use too.

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/serf"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// membersOutput is the JSON output of members.
type membersOutput struct {
	Addr           string         `json:"addr"`
	Claimants      []claimantInfo `json:"claimants"`
	Nodes          []nodeInfo     `json:"nodes"`
	UserStateBytes int            `json:"user_state_bytes"`
	Version        int            `json:"version"`
}

func (c *command) members(ctx context.Context, args []string) (int, error) {
	c.clusterFlags()
	selection := c.filterFlags()
	target, _, err := c.parseTarget(ctx, args, 1)
	if err != nil {
		return 0, err
	}
	wanted, err := selection.compile()
	if err != nil {
		return 0, err
	}
	list, err := c.client.List(ctx, target)
	if err != nil {
		return 0, err
	}
	nodes := wanted.nodesOf(list)
	status := exitOK
	if slices.ContainsFunc(nodes, func(n nodeInfo) bool { return n.State == "suspect" || n.State == "dead" }) {
		status = exitProblem
	}
	claimants := claimantsOf(nodes, list)
	if c.json {
		return status, text.WriteJSON(c.out, membersOutput{
			Addr: list.Addr, Claimants: claimants, Nodes: nodes,
			UserStateBytes: list.UserStateLen, Version: text.JSONVersion,
		})
	}
	return status, c.printNodes(nodes, claimants)
}

// nodeInfo is the output for one node.
type nodeInfo struct {
	Name        string `json:"name"`
	Addr        string `json:"addr"`
	State       string `json:"state"`
	Incarnation uint32 `json:"incarnation"`
	Protocol    uint8  `json:"protocol"`
	Meta        []byte `json:"meta,omitempty"` // base64 in JSON
}

func newNodeInfo(n *memberlist.NodeState) nodeInfo {
	return nodeInfo{
		Name: n.Name, Addr: n.Address(), State: n.State.String(),
		Incarnation: n.Incarnation, Protocol: n.PCur, Meta: n.Meta,
	}
}

// describe returns the node's state, address, incarnation and metadata as text.
func (n nodeInfo) describe() string {
	return fmt.Sprintf("%s at %s, incarnation %d, meta %q", n.State, n.Addr, n.Incarnation, n.Meta)
}

// claimantInfo is the output for one client.Claimant.
type claimantInfo struct {
	Name string `json:"name"`
	Addr string `json:"addr"`
}

// claimantsOf returns the list's claimants to the names of the given nodes.
func claimantsOf(nodes []nodeInfo, list *client.List) []claimantInfo {
	isGiven := make(map[string]bool)
	for _, n := range nodes {
		isGiven[n.Name] = true
	}
	selected := []claimantInfo{}
	for _, other := range list.Claimants {
		if isGiven[other.Name] {
			selected = append(selected, claimantInfo{Name: other.Name, Addr: other.Addr})
		}
	}
	return selected
}

// filterValues holds the values of the flags -state and -name.
type filterValues struct{ state, name string }

func (c *command) filterFlags() *filterValues {
	v := new(filterValues)
	c.flags.StringVar(&v.state, "state", "",
		"show only nodes in these comma-separated `states`: alive, suspect, dead, left")
	c.flags.StringVar(&v.name, "name", "", "show only nodes whose name matches this `regexp`")
	return v
}

// filter selects nodes by name and state.
type filter struct {
	name   *regexp.Regexp
	states []string // empty to select all states
}

func (v *filterValues) compile() (*filter, error) {
	name, err := regexp.Compile(v.name)
	if err != nil {
		return nil, fmt.Errorf("-name: %w", err)
	}
	states := strings.FieldsFunc(strings.ToLower(v.state), func(r rune) bool { return r == ',' || r == ' ' })
	for _, state := range states {
		if !slices.Contains([]string{"alive", "suspect", "dead", "left"}, state) {
			return nil, fmt.Errorf("-state: unknown state %q; use alive, suspect, dead or left", state)
		}
	}
	return &filter{name: name, states: states}, nil
}

// nodesOf returns the selected nodes of a member list.
func (f *filter) nodesOf(list *client.List) []nodeInfo {
	selected := []nodeInfo{}
	for i := range list.Nodes {
		n := newNodeInfo(&list.Nodes[i])
		hasState := len(f.states) == 0 || slices.Contains(f.states, n.State)
		if hasState && f.name.MatchString(n.Name) {
			selected = append(selected, n)
		}
	}
	return selected
}

// printNodes prints a table of members, followed by their claimants.
func (c *command) printNodes(nodes []nodeInfo, claimants []claimantInfo) error {
	rows := [][]string{{"NAME", "ADDRESS", c.colorize("STATE"), "INCARNATION", "PROTOCOL", "META"}}
	for _, n := range nodes {
		rows = append(rows, []string{
			text.Printable(n.Name), n.Addr, c.colorize(n.State),
			strconv.Itoa(int(n.Incarnation)), strconv.Itoa(int(n.Protocol)), serf.FormatMeta(n.Meta),
		})
	}
	if err := text.WriteTable(c.out, rows); err != nil || len(claimants) == 0 {
		return err
	}
	fmt.Fprintln(c.out)
	for _, other := range claimants {
		fmt.Fprintf(c.out, "A second process has recently used the name %s, at %s.\n",
			text.Printable(other.Name), other.Addr)
	}
	fmt.Fprintln(c.out, "To find out whether such a process is still running, run doctor.")
	return nil
}
