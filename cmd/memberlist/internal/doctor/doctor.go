// Package doctor checks a cluster from this host, and says what is wrong and what to do about it.
//
// The doctor command takes three steps:
//
//  1. [Examine] collects [Observations]. It fetches the member lists from the given addresses, and
//     pings a sample of the members and fetches their lists. If that pass shows a problem, it makes
//     a second one. It then checks the claimants to members' names, and reads the journals. Only
//     this file and the files named examine*.go use the network.
//  2. [Diagnose] derives a [Report] from the observations, without I/O. diagnose.go lists the
//     checks, each file named find*.go holds one topic, and notes.go adds what is not a fault.
//  3. [Report.WriteText] or [Report.WriteJSON] writes that report.
package doctor

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/history"
)

const (
	// firstPassTimeout is how long the first pass waits for a response. A slower member is checked
	// again with the client's full timeout.
	firstPassTimeout = time.Second
	// secondPassDelay separates the starts of the two passes. It is long enough for an update to
	// reach every member.
	secondPassDelay = 2 * time.Second
)

// Query selects the nodes to examine.
type Query struct {
	// Targets and Surplus are the results of client.ExpandTargets. The surplus targets are examined
	// only if they are not members.
	Targets []string
	Surplus []string

	SampleSize int // the members to examine, unless the targets call for more; 0 means all
	Random     *rand.Rand
	Progress   func(message string) // is called before a step that can take long
}

// Observations is the result of Examine.
type Observations struct {
	now      time.Time   // when the examination ended
	target   string      // a target that returned a member list, if any did
	forgetAt string      // the address that the suggested commands should use
	pass     *passResult // the last pass
	history  *history.History
	dropped  []droppedMember

	numSkippedRecords int // the outsiders in SRV records that were not examined
}

// examiner holds what all steps of Examine share.
type examiner struct {
	Query
	client    *client.Client
	pinger    *client.Pinger
	timeout   time.Duration // the client's timeout
	claimants claimantSet   // receives the claimants in all lists
}

// Examine contacts the cluster. It returns an error only if the cluster could not be examined, as
// with a wrong flag.
func Examine(ctx context.Context, c *client.Client, q Query) (*Observations, error) {
	for _, target := range q.Targets {
		if _, _, err := client.ParseTarget(target); err != nil {
			return nil, err
		}
	}
	pinger, err := c.NewPinger()
	if err != nil {
		return nil, err
	}
	defer pinger.Close()
	e := &examiner{Query: q, client: c, pinger: pinger, timeout: c.Options().Timeout}

	o, err := e.runPasses(ctx)
	if err != nil {
		return nil, err
	}
	if err := e.examineClaimants(ctx, o.pass); err != nil {
		return nil, err
	}
	journals := e.fetchJournals(ctx, o.pass)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	o.history = history.Index(journals)
	o.dropped = droppedMembers(o.history, o.pass)
	e.pingDropped(ctx, o.dropped)
	o.now = time.Now()
	return o, nil
}

// runPasses runs the first pass, and a second one if the first has found further addresses or a
// problem. A problem may go away, because gossip may still be converging, or the members may be slow.
func (e *examiner) runPasses(ctx context.Context) (*Observations, error) {
	startedAt := time.Now()
	pass, err := e.runPass(ctx, e.Targets, firstPassTimeout)
	if err != nil {
		return nil, err
	}
	targets := pass.withFirstSeedInFront(e.Targets)
	listerOfDead := pass.findListerOfDead()
	o := &Observations{target: targets[0], forgetAt: cmp.Or(listerOfDead, targets[0]), pass: pass}
	if listerOfDead != "" {
		targets = append(targets, listerOfDead)
	}
	srvOutsiders := e.findSRVOutsiders(ctx, pass)
	numAdded := min(len(srvOutsiders), client.MaxNodesPerName)
	o.numSkippedRecords = len(srvOutsiders) - numAdded
	outsiders := slices.Concat(pass.addrsToAdd(), srvOutsiders[:numAdded])
	hasProblem := listerOfDead != "" || pass.showsProblem(time.Now())
	needsSecondPass := len(outsiders) > 0 || (len(pass.seeds) > 0 && hasProblem)
	if !needsSecondPass {
		return o, nil
	}

	e.Progress(fmt.Sprintf("Found a possible problem. Checking again, for up to %v…", secondPassDelay+e.timeout))
	select {
	case <-time.After(time.Until(startedAt.Add(secondPassDelay))):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	targets = append(targets, outsiders...)
	if o.pass, err = e.runPass(ctx, targets, e.timeout); err != nil {
		return nil, err
	}
	o.target = o.pass.withFirstSeedInFront(targets)[0]
	return o, nil
}
