package main

// This file implements the commands that print member lists: members, diff and watch.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/memberlist/memberlist"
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
func (c *command) list(ctx context.Context, addr string, wanted func(nodeInfo) bool) ([]nodeInfo, *memberlist.PeekResult, error) {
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

func (c *command) printNodes(lines []nodeInfo) error {
	rows := make([][]string, len(lines))
	for i, l := range lines {
		rows[i] = []string{
			printable(l.Name), l.Addr, c.colorize(l.State), strconv.Itoa(int(l.Incarnation)), strconv.Itoa(int(l.Protocol)), metaText(l.Meta),
		}
	}
	return c.table("NAME\tADDRESS\t"+c.colorize("STATE")+"\tINCARNATION\tPROTOCOL\tMETA", rows)
}

func (c *command) members(ctx context.Context, args []string) (int, error) {
	c.clusterFlags()
	selection := c.filterFlags()
	addrs, err := c.parse(args, 1, 1)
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
	if c.json {
		return status, c.printJSON(map[string]any{
			"version": jsonVersion, "addr": found.Addr, "nodes": lines, "user_state_bytes": found.UserStateLen,
		}, "  ")
	}
	return status, c.printNodes(lines)
}

// difference is a node on which member lists disagree.
type difference struct {
	Name  string      `json:"name"`
	Lists []listEntry `json:"lists"`
}

// listEntry is one member list's entry for a node. Node is nil if the list lacks the node.
type listEntry struct {
	From string    `json:"from"`
	Node *nodeInfo `json:"node"`
}

func (e listEntry) describe() string {
	if e.Node == nil {
		return "not listed"
	}
	return e.Node.describe()
}

// differences compares member lists. lists[i] is the list from addrs[i].
func differences(addrs []string, lists [][]nodeInfo) []difference {
	nodes := make(map[string][]*nodeInfo)
	for i, list := range lists {
		for j := range list {
			name := list[j].Name
			if nodes[name] == nil {
				nodes[name] = make([]*nodeInfo, len(lists))
			}
			if nodes[name][i] == nil { // of two nodes with one name, the first is the member
				nodes[name][i] = &list[j]
			}
		}
	}
	found := []difference{}
	for _, name := range slices.Sorted(maps.Keys(nodes)) {
		d := difference{Name: name}
		for i, addr := range addrs {
			d.Lists = append(d.Lists, listEntry{From: addr, Node: nodes[name][i]})
		}
		if slices.ContainsFunc(d.Lists, func(e listEntry) bool { return e.describe() != d.Lists[0].describe() }) {
			found = append(found, d)
		}
	}
	return found
}

func (c *command) diff(ctx context.Context, args []string) (int, error) {
	c.clusterFlags()
	selection := c.filterFlags()
	addrs, err := c.parse(args, 2, 1000)
	if err != nil {
		return 0, err
	}
	wanted, err := selection.selector()
	if err != nil {
		return 0, err
	}
	lists := make([][]nodeInfo, len(addrs))
	for i, addr := range addrs {
		if lists[i], _, err = c.list(ctx, addr, wanted); err != nil {
			return 0, err
		}
	}
	found := differences(addrs, lists)
	status := exitOK
	if len(found) > 0 {
		status = exitProblem
	}
	if c.json {
		return status, c.printJSON(map[string]any{"version": jsonVersion, "differences": found}, "  ")
	}
	for _, d := range found {
		fmt.Fprintln(c.out, printable(d.Name))
		for _, e := range d.Lists {
			fmt.Fprintf(c.out, "  %s: %s\n", printable(e.From), e.describe())
		}
	}
	if len(found) == 0 && c.onTerminal() {
		fmt.Fprintln(c.out, "The member lists agree.")
	}
	return status, nil
}

func (c *command) watch(ctx context.Context, args []string) (int, error) {
	c.clusterFlags()
	selection := c.filterFlags()
	interval := time.Second
	c.flags.Var((*durationFlag)(&interval), "interval", "`duration` between requests")
	addrs, err := c.parse(args, 1, 1)
	if err != nil {
		return 0, err
	}
	if interval <= 0 {
		return 0, fmt.Errorf("-interval must be positive, got %v", interval)
	}
	wanted, err := selection.selector()
	if err != nil {
		return 0, err
	}
	var before []nodeInfo
	var recent []change
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		now, _, err := c.list(ctx, addrs[0], wanted)
		if errors.Is(err, memberlist.ErrDecrypt) && c.keyFile != "" {
			// The keys may have been rotated, so read the file again.
			if c.ring, err = c.readKeys(); err == nil {
				now, _, err = c.list(ctx, addrs[0], wanted)
			}
		}
		if ctx.Err() != nil {
			return exitOK, nil
		}
		if err != nil {
			return 0, err
		}
		changes := changesBetween(before, now, time.Now())
		recent = append(recent, changes...)
		recent = recent[max(0, len(recent)-recentChanges):]
		if c.json || !c.onTerminal() {
			err = c.printChanges(changes)
		} else {
			err = c.redraw(addrs[0], now, recent)
		}
		if err != nil {
			return 0, err
		}
		before = now
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return exitOK, nil
		}
	}
}

// change records that a node's entry in a member list has changed. Node is nil if the node is no
// longer listed.
type change struct {
	Version int       `json:"version"`
	Time    time.Time `json:"time"`
	Name    string    `json:"name"`
	Node    *nodeInfo `json:"node"`
}

func (c change) describe() string {
	text := "no longer listed"
	if c.Node != nil {
		text = c.Node.describe()
	}
	return fmt.Sprintf("%s %s: %s", c.Time.Format(time.TimeOnly), printable(c.Name), text)
}

// recentChanges is how many changes watch shows below its table.
const recentChanges = 10

func changesBetween(before, now []nodeInfo, at time.Time) (changes []change) {
	for _, d := range differences([]string{"before", "now"}, [][]nodeInfo{before, now}) {
		changes = append(changes, change{Version: jsonVersion, Time: at, Name: d.Name, Node: d.Lists[1].Node})
	}
	return changes
}

func (c *command) printChanges(changes []change) error {
	for _, changed := range changes {
		if !c.json {
			fmt.Fprintln(c.out, changed.describe())
		} else if err := c.printJSON(changed, ""); err != nil {
			return err
		}
	}
	return nil
}

// redraw clears the terminal, and prints the member list and the latest changes.
func (c *command) redraw(addr string, now []nodeInfo, recent []change) error {
	fmt.Fprintf(c.out, "\x1b[H\x1b[2J%s  %s  %s\n\n", printable(addr), count(len(now), "node"), time.Now().Format(time.TimeOnly))
	if err := c.printNodes(now); err != nil {
		return err
	}
	fmt.Fprintln(c.out)
	for _, changed := range slices.Backward(recent) {
		fmt.Fprintln(c.out, changed.describe())
	}
	return nil
}
