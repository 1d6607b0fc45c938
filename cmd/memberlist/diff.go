package main

// This file implements the diff command.

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// diffOutput is the JSON output of diff.
type diffOutput struct {
	Differences []difference `json:"differences"`
	Version     int          `json:"version"`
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
			nodes[name][i] = &list[j]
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
	addrs, surplus, err := c.parseTargets(ctx, args, 2)
	if err != nil {
		return 0, err
	}
	wanted, err := selection.compile()
	if err != nil {
		return 0, err
	}
	if len(surplus) > 0 {
		fmt.Fprintf(c.errOut, "memberlist diff: skipped %s, because it uses only the first %d of each name\n",
			text.Count(len(surplus), "SRV record"), client.MaxNodesPerName)
	}
	lists := make([][]nodeInfo, len(addrs))
	for i, addr := range addrs {
		list, err := c.client.List(ctx, addr)
		if err != nil {
			return 0, err
		}
		lists[i] = wanted.nodesOf(list)
	}
	found := differences(addrs, lists)
	status := exitOK
	if len(found) > 0 {
		status = exitProblem
	}
	if c.json {
		return status, text.WriteJSON(c.out, diffOutput{Differences: found, Version: text.JSONVersion})
	}
	for _, d := range found {
		fmt.Fprintln(c.out, text.Printable(d.Name))
		for _, e := range d.Lists {
			fmt.Fprintf(c.out, "  %s: %s\n", text.Printable(e.From), e.describe())
		}
	}
	if len(found) == 0 && c.onTerminal() {
		fmt.Fprintln(c.out, "The member lists agree.")
	}
	return status, nil
}
