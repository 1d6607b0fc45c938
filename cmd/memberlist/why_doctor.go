package main

// This file adapts the journal analysis of the why command to the names that the doctor command uses.

import (
	"context"
	"time"
)

type witness = observer

type interview struct {
	*command
	now       time.Time
	witnesses []*observer
}

func (i *interview) ask(ctx context.Context, members []*observer) {
	s := &survey{command: i.command, now: i.now}
	s.queryAll(ctx, members)
	i.witnesses = s.observers
}

type inquiry struct{ *evidence }

func newInquiry(observers []*observer) *inquiry { return &inquiry{newEvidence(observers)} }

func (q *inquiry) times(n int) time.Duration { return q.intervals(n) }

func (o *observer) mayHaveEnded(after time.Duration) bool { return o.mayHaveExited(after) }

type diagnosis struct {
	*outage
	to        time.Duration
	others    []string
	onlyNoted bool
}

func (d diagnosis) survived() bool { return d.phase == phaseSurvived }

func (q *inquiry) causes() (found []diagnosis) {
	for _, o := range q.diagnose() {
		if q.members[o.name] != nil {
			found = append(found, diagnosis{o, o.lastSeenAt, o.peers, o.variant == "outgoing"})
		}
	}
	return found
}
