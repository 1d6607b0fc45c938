package main

// This file implements the members command, which fetches, filters and prints a member list.

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/serf"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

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
		Name: n.Name, Addr: n.Address(), State: n.State.String(), Incarnation: n.Incarnation, Protocol: n.PCur, Meta: n.Meta,
	}
}

// describe returns the node's state, address, incarnation and metadata as text.
func (l nodeInfo) describe() string {
	return fmt.Sprintf("%s at %s, incarnation %d, meta %q", l.State, l.Addr, l.Incarnation, l.Meta)
}

// filter selects nodes by the flags -state and -name.
type filter struct{ state, name string }

func (c *command) filterFlags() *filter {
	f := new(filter)
	c.flags.StringVar(&f.state, "state", "", "show only nodes in these comma-separated `states`: alive, suspect, dead, left")
	c.flags.StringVar(&f.name, "name", "", "show only nodes whose name matches this `regexp`")
	return f
}

// selector returns a function that reports whether a node is selected.
func (f *filter) selector() (func(nodeInfo) bool, error) {
	name, err := regexp.Compile(f.name)
	if err != nil {
		return nil, fmt.Errorf("-name: %w", err)
	}
	states := strings.FieldsFunc(strings.ToLower(f.state), func(r rune) bool { return r == ',' || r == ' ' })
	for _, state := range states {
		if !slices.Contains([]string{"alive", "suspect", "dead", "left"}, state) {
			return nil, fmt.Errorf("-state: unknown state %q; use alive, suspect, dead or left", state)
		}
	}
	return func(l nodeInfo) bool {
		return name.MatchString(l.Name) && (len(states) == 0 || slices.Contains(states, l.State))
	}, nil
}

// list fetches a node's member list. It returns the selected nodes and the complete result.
func (c *command) list(ctx context.Context, addr string, wanted func(nodeInfo) bool) ([]nodeInfo, *memberList, error) {
	found, err := c.peek(ctx, addr)
	if err != nil {
		return nil, nil, err
	}
	lines := []nodeInfo{}
	for i := range found.Nodes {
		if l := newNodeInfo(&found.Nodes[i]); wanted(l) {
			lines = append(lines, l)
		}
	}
	return lines, found, nil
}

// printNodes prints a table of members, followed by their claimants.
func (c *command) printNodes(lines []nodeInfo, claimants []claimant) error {
	rows := [][]string{{"NAME", "ADDRESS", c.colorize("STATE"), "INCARNATION", "PROTOCOL", "META"}}
	for _, l := range lines {
		rows = append(rows, []string{
			text.Printable(l.Name), l.Addr, c.colorize(l.State), strconv.Itoa(int(l.Incarnation)), strconv.Itoa(int(l.Protocol)), serf.FormatMeta(l.Meta),
		})
	}
	if err := text.WriteTable(c.out, rows); err != nil {
		return err
	}
	c.printClaimants(claimants)
	return nil
}

func (c *command) members(ctx context.Context, args []string) (int, error) {
	c.clusterFlags()
	selection := c.filterFlags()
	addrs, err := c.parseFirstAddr(ctx, args, 1)
	if err != nil {
		return 0, err
	}
	wanted, err := selection.selector()
	if err != nil {
		return 0, err
	}
	lines, found, err := c.list(ctx, addrs[0], wanted)
	if err != nil {
		return 0, err
	}
	status := exitOK
	if slices.ContainsFunc(lines, func(l nodeInfo) bool { return l.State == "suspect" || l.State == "dead" }) {
		status = exitProblem
	}
	claimants := found.claimantsOf(lines)
	if c.json {
		return status, text.WriteJSON(c.out, map[string]any{
			"version": text.JSONVersion, "addr": found.Addr, "nodes": lines, "claimants": claimants, "user_state_bytes": found.UserStateLen,
		})
	}
	return status, c.printNodes(lines, claimants)
}
