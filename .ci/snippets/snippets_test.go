// Package snippets pastes the Go snippets of docs/getting-started.md and docs/data.md into the
// README's program, as the text directs, and runs each result as a cluster on loopback. .ci/guides
// runs this test.
package snippets

// This file chooses the programs, and states what their nodes must print.

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
)

const repository = "../.."

// A variant is the README's program with some snippets.
type variant struct {
	name    string
	program program
	check   check
}

// A check tests a variant whose nodes a, b and c have joined each other.
type check struct {
	call string         // a statement for main that calls the snippet's function, or empty
	run  func(*cluster) // nil if it is enough that the nodes join and that one of them leaves
}

// checks has the checks of the snippets by the heading of their section. The functions for saving,
// sweeping and direct messages are tested in lwwmap/cluster.
var checks = map[string]check{
	"Follow the membership": {run: func(c *cluster) { c.awaitOnAll("c alive") }},
	"A replicated map":      {run: checkLateNodeReadsMap},
	"Sharding":              {call: "go followViews(ctx, list, printPlacement)", run: checkPlacement},
	"Placement that depends on metadata": {
		call: "go followServing(ctx, list, printPlacement)", run: checkPlacement,
	},
	"Messages and state": {run: func(c *cluster) { c.awaitOnAll("version: 42") }},
	"Metadata":           {run: func(c *cluster) { c.awaitOnAll("observed: c alive draining") }},
}

func checkLateNodeReadsMap(c *cluster) {
	c.awaitOnAll("sky:")
	c.start("d")
	c.await("d", "sky: blue true")
}

func checkPlacement(c *cluster) {
	c.awaitOnAll("placed on 3 members")
	for name := range c.nodes {
		if c.hasPrinted(name, "placed on 1 members") {
			c.t.Errorf("%s owned every key before it had joined", name)
		}
	}
}

func TestSnippetsWorkInTutorialProgram(t *testing.T) {
	variants := makeVariants(t)
	dir := build(t, variants)

	// t.Parallel would run only as many clusters as there are CPUs, although the nodes mostly wait.
	var running sync.WaitGroup
	for i, v := range variants {
		running.Go(func() {
			t.Run(v.name, func(t *testing.T) {
				c := startCluster(t, dir, i)
				if v.check.run != nil {
					v.check.run(c)
				}
				c.interrupt("b")
				c.await("a", "observed: b left")
			})
		})
	}
	running.Wait()
}

// makeVariants returns the program after each step of the first guide, and with each snippet of the
// second guide. A reader can begin the second guide after any step of the first. Its snippets are
// therefore pasted into the unchanged program, into the program with Seeds, whose nodes have not
// joined when Create returns, and into the final program.
func makeVariants(t *testing.T) (variants []variant) {
	unused := make(map[string]bool)
	for heading := range checks {
		unused[heading] = true
	}
	add := func(name string, base program, s snippet) program {
		pasted, err := base.paste(s)
		if err != nil {
			t.Fatal(err)
		}
		variants = append(variants, variant{name: name, program: pasted, check: checks[s.heading]})
		delete(unused, s.heading)
		return pasted
	}

	unchanged := program(readSnippets(t, "README.md")[0].code)
	final := unchanged
	for _, s := range readSnippets(t, "docs/getting-started.md") {
		final = add("getting-started/"+s.heading, final, s)
	}
	withSeeds := slices.IndexFunc(variants, func(v variant) bool {
		return strings.Contains(string(v.program), "config.Seeds")
	})

	bases := []variant{
		{name: "unchanged", program: unchanged},
		{name: "seeds", program: variants[withSeeds].program},
		{name: "final", program: final},
	}
	for _, base := range bases {
		for _, s := range readSnippets(t, "docs/data.md") {
			add("data/"+base.name+"/"+s.heading, base.program, s)
		}
	}
	for heading := range unused {
		t.Errorf("the guides do not have a snippet under the heading %q; update the table checks", heading)
	}
	return variants
}

func readSnippets(t *testing.T, page string) []snippet {
	text, err := os.ReadFile(filepath.Join(repository, page))
	if err != nil {
		t.Fatal(err)
	}
	return findSnippets(string(text))
}
