package search

// This file parses the corpus, and checks what its plans expect beyond the guarantees.

import (
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
)

// Mishap is something that a plan of the corpus does not expect, unless it has an exemption.
type Mishap string

const (
	mishapDeaths     Mishap = "deaths"      // a running member is reported as gone
	mishapLostWrites Mishap = "lost writes" // no node that stays gets a write
)

// mishapFailed returns the mishap that a call of some kind returns an error.
func mishapFailed(kind callKind) Mishap { return Mishap("failed " + kind) }

// mishaps returns all mishaps.
func mishaps() []Mishap {
	all := []Mishap{mishapDeaths, mishapLostWrites}
	for _, kind := range callKinds {
		all = append(all, mishapFailed(kind))
	}
	return all
}

// Exemption allows a mishap in a plan of the corpus.
type Exemption struct {
	Mishap Mishap
	Reason string
}

func (e Exemption) String() string { return fmt.Sprintf("allows %s, because %s", e.Mishap, e.Reason) }

// CorpusEntry is a plan of the corpus.
type CorpusEntry struct {
	Plan Plan
	Line int
	Seed uint64 // depends only on the settings and the steps
}

// ParseCorpus parses a text with one plan per line, in which # starts a comment. A line that begins
// with white space continues the previous plan.
func ParseCorpus(text string) (entries []CorpusEntry, err error) {
	lines := strings.Split(text, "\n")
	for i := range lines {
		lines[i], _, _ = strings.Cut(lines[i], "#")
	}
	for i := len(lines) - 1; i > 0; i-- {
		if strings.TrimLeft(lines[i], " \t") != lines[i] {
			lines[i-1] += lines[i]
			lines[i] = ""
		}
	}
	for i, line := range lines {
		if strings.TrimSpace(line) == "" {
			continue
		}
		plan, err := ParseCorpusLine(line)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", i+1, err)
		}
		hash := fnv.New32a()
		fmt.Fprint(hash, Plan{Settings: plan.Settings, Steps: plan.Steps})
		entries = append(entries, CorpusEntry{Plan: plan, Line: i + 1, Seed: uint64(hash.Sum32())})
	}
	return entries, nil
}

// ParseCorpusLine parses a plan that is followed by its exemptions, each after a vertical bar:
//
//	Nodes=6; partition For=55s Count=3 | allows deaths, because the partition outlasts the suspicions
func ParseCorpusLine(line string) (Plan, error) {
	parts := strings.Split(line, "|")
	if strings.TrimSpace(parts[0]) == "" {
		return Plan{}, errors.New("search: the line has no plan")
	}
	p, err := Parse(parts[0])
	if err != nil {
		return Plan{}, err
	}
	p.IsFromCorpus = true
	for _, part := range parts[1:] {
		text := strings.Join(strings.Fields(part), " ")
		rest, hasVerb := strings.CutPrefix(text, "allows ")
		mishap, reason, hasReason := strings.Cut(rest, ", because ")
		switch {
		case !hasVerb || !hasReason:
			return Plan{}, fmt.Errorf(`search: exemption %q is not of the form "allows MISHAP, because REASON"`, text)
		case !slices.Contains(mishaps(), Mishap(mishap)):
			return Plan{}, fmt.Errorf("search: unknown mishap %q; use one of %q", mishap, mishaps())
		}
		p.Exemptions = append(p.Exemptions, Exemption{Mishap(mishap), reason})
	}
	return p, nil
}

// allows reports whether the plan has an exemption for a mishap.
func (p Plan) allows(mishap Mishap) bool {
	return slices.ContainsFunc(p.Exemptions, func(e Exemption) bool { return e.Mishap == mishap })
}

// checkExpectations checks that a plan of the corpus has only the mishaps that it allows. A call
// fails when it exceeds its timeout, so it is treated like a time bound.
func (s *simulation) checkExpectations() {
	if !s.plan.IsFromCorpus {
		return
	}
	for _, d := range s.deaths() {
		s.expectUsually(checkNoDeaths, s.plan.allows(mishapDeaths), "%s", d)
	}
	for _, c := range s.calls {
		if c.err != nil && s.isSubject(c.caller) && !s.isAbandoned(c) {
			s.expectUsually(checkNoFailedCalls, s.plan.allows(mishapFailed(c.kind)), "%s returns %v", c, c.err)
		}
	}
	for _, w := range s.writes {
		if s.isSubject(w.origin) && s.isLost(w) {
			s.expect(checkNoLostWrites, s.plan.allows(mishapLostWrites), "%s is lost", w)
		}
	}
}

// isAbandoned reports whether a call other than Leave was still running when its caller or one of
// the processes that it addresses began to stop.
func (s *simulation) isAbandoned(c *call) bool {
	if c.kind == callLeave || c.kind == callClusterStop {
		return false
	}
	stops := func(p *process) bool { return s.history.isAbsent(p.Number, span{c.from + 1, c.to}) }
	return stops(c.caller) || slices.ContainsFunc(c.peers, stops)
}

// isLost reports whether a write is missing when the cluster stops. Without a user state, a node
// cannot pass on what it has received, so it is enough that another member got the write before it
// began to leave.
func (s *simulation) isLost(w *write) bool {
	return w.at < s.stopBeganAt && !slices.ContainsFunc(s.processes, func(p *process) bool {
		arrivedAt := p.App.replica.held.since(w)
		switch {
		case arrivedAt >= s.stopBeganAt:
			return false
		case s.setup.hasState():
			return p.App.stoppedAt >= s.stopBeganAt
		}
		return p != w.origin && !s.history.isAbsent(p.Number, span{arrivedAt, arrivedAt})
	})
}
