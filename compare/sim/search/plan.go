package search

// This file defines plans and their text form.

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// Plan describes a run. Its text form lists the settings and then each step, separated by
// semicolons:
//
//	Nodes=3 Host=dskit MessageInterval=100ms; outage At=2s For=2.5s Node=1
type Plan struct {
	// Settings are the deviations from the default [Setup], in the form Field=value. The prefix
	// "Config." selects a field of the libraries' Config instead.
	Settings []string
	Steps    []Step

	// A plan of the corpus must not have any mishap, except those that it allows; see
	// [ParseCorpusLine].
	IsFromCorpus bool
	Exemptions   []Exemption
}

// configPrefix begins the settings that are fields of Config.
const configPrefix = "Config."

// Step is a fault, or something that an application or an operator does once.
type Step struct {
	Kind StepKind
	At   time.Duration // the start, relative to the start of the workload
	For  time.Duration // the duration of a fault, or the downtime of a restart

	Node  int // the first affected node, modulo the number of nodes
	Count int // the number of affected nodes, if above 1

	Items  int           // the number of writes, messages, visitors or partitions
	Size   int           // the size of each write, in bytes
	Share  float64       // the fraction of packets, nodes or names that a fault affects
	Delay  time.Duration // the duration of each callback, the timeout of Leave, or the time between partitions
	Exit   Exit
	Return Return
}

// Exit is a way in which a process stops.
type Exit string

const (
	exitCrash  Exit = "crash"  // the host refuses connections afterward
	exitVanish Exit = "vanish" // the host does not respond afterward
	exitLeave  Exit = "leave"
)

// Return is a way in which a node restarts.
type Return string

const (
	returnSame    Return = "same"    // at its old address
	returnMoved   Return = "moved"   // at a new address
	returnSwapped Return = "swapped" // at the old address of another node of its group
	returnPassive Return = "passive" // at its old address, where it waits to be found before it joins

	returnRestored Return = "restored" // at a new address, with the user state that it had
	returnTogether Return = "together" // at a new address; the group's nodes join each other first
)

var returns = []Return{"", returnSame, returnMoved, returnSwapped, returnPassive, returnRestored, returnTogether}

// String returns the step's kind and those fields that are not zero.
func (st Step) String() string {
	words := []string{string(st.Kind)}
	fields := reflect.ValueOf(st)
	for i := 1; i < fields.NumField(); i++ {
		if value := fields.Field(i); !value.IsZero() {
			words = append(words, fmt.Sprintf("%s=%v", fields.Type().Field(i).Name, value))
		}
	}
	return strings.Join(words, " ")
}

func (p Plan) String() string {
	parts := []string{strings.Join(p.Settings, " ")}
	for _, st := range p.Steps {
		parts = append(parts, st.String())
	}
	text := strings.Join(parts, "; ")
	for _, e := range p.Exemptions {
		text += " | " + e.String()
	}
	return text
}

// Parse parses the result of [Plan.String] for a plan without exemptions.
func Parse(text string) (Plan, error) {
	parts := strings.Split(text, ";")
	p := Plan{Settings: strings.Fields(parts[0])}
	for _, part := range parts[1:] {
		words := strings.Fields(part)
		if len(words) == 0 {
			return Plan{}, errors.New("search: the plan has an empty step")
		}
		st := Step{Kind: StepKind(words[0])}
		if err := node.Apply(&st, words[1:]); err != nil {
			return Plan{}, err
		}
		p.Steps = append(p.Steps, st)
	}
	_, err := p.setup()
	return p, err
}

// setup returns the plan's setup, or an error if the plan cannot be run.
func (p Plan) setup() (*Setup, error) {
	su, err := newSetup(p.Settings)
	if err != nil {
		return nil, err
	}
	for _, st := range p.Steps {
		kind, known := stepKindNamed(st.Kind)
		switch {
		case !known:
			return nil, fmt.Errorf("search: unknown step %q", st.Kind)
		case kind.requires != nil && !kind.requires(su):
			return nil, fmt.Errorf("search: step %q does not work with these settings", st.Kind)
		case min(st.Node, st.Count, st.Items, st.Size) < 0:
			return nil, fmt.Errorf("search: step %q has a negative number", st)
		case !slices.Contains([]Exit{"", exitCrash, exitVanish, exitLeave}, st.Exit):
			return nil, fmt.Errorf("search: unknown Exit %q", st.Exit)
		case !slices.Contains(returns, st.Return):
			return nil, fmt.Errorf("search: unknown Return %q", st.Return)
		}
	}
	return su, nil
}

// withoutReplacement returns a copy of the plan in which Setup.NoReplacement is set.
func (p Plan) withoutReplacement() Plan {
	p.Settings = slices.Concat(p.Settings, []string{"NoReplacement=true"})
	return p
}

// hasStep reports whether the plan has a step of one of the kinds.
func (p Plan) hasStep(kinds ...StepKind) bool {
	return slices.ContainsFunc(p.Steps, func(st Step) bool { return slices.Contains(kinds, st.Kind) })
}

// workloadDuration returns how long the applications keep sending: until shortly after the last
// step is due to end.
func (p Plan) workloadDuration() time.Duration {
	d := 15 * time.Second
	for _, st := range p.Steps {
		d = max(d, st.At+st.For+5*time.Second)
	}
	return d
}
