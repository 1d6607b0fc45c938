package search

// This file measures how much each mechanism of the library does during the workload. The
// mechanisms back each other up, so a guarantee often still holds if one of them is broken, but
// these figures change. See ranges.go.

import (
	"net/netip"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/internal/wire"
)

// activity sums up figures while it is open. All methods are safe for concurrent use.
type activity struct {
	mu     sync.Mutex
	isOpen bool
	totals map[Metric]float64
}

func (a *activity) add(metric Metric, amount float64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.isOpen {
		a.totals[metric] += amount
	}
}

func (a *activity) setOpen(isOpen bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.isOpen = isOpen
}

// countMessages is a tap that counts the messages in a datagram.
func (s *simulation) countMessages(_, _ netip.AddrPort, packet []byte) {
	if len(packet) > s.setup.config.UDPBufferSize {
		s.activity.add("oversized packets", 1)
	}
	if s.setup.KeySize == 0 {
		wire.EachType(packet, func(name string) { s.activity.add(Metric(name+" messages"), 1) })
	}
}

// countGauges adds the gauges of a process at an inspection.
func (s *simulation) countGauges(metrics map[string]float64) {
	for _, name := range []string{"health_score", "members", "lost", "broadcast_queue", "streams_open", "streams_memory_bytes"} {
		s.activity.add(Metric("sum of "+name), metrics[name])
	}
}

// watchActivity starts to measure, if the job asks for it, and returns the function that stops.
func (s *simulation) watchActivity() (stop func()) {
	if s.activity.totals == nil {
		return func() {}
	}
	s.activity.setOpen(true)
	s.addCounters(-1)
	return func() {
		s.addCounters(1)
		s.activity.setOpen(false)
	}
}

// redundantCounter matches the counters that say little more than the others.
var redundantCounter = regexp.MustCompile("seconds|received|accepted|connections")

// addCounters adds the library's counters of all processes, multiplied by a sign.
func (s *simulation) addCounters(sign float64) {
	var processes []*process
	s.locked(func() { processes = s.processes })
	for _, p := range processes {
		if p.App.extensions == nil {
			continue
		}
		for name, value := range p.App.extensions.Metrics() {
			if strings.HasSuffix(name, "_total") && !redundantCounter.MatchString(name) {
				s.activity.add(Metric(name), sign*value)
			}
		}
	}
}

// mean is the average of some durations.
type mean struct {
	total time.Duration
	count int
}

func (m *mean) add(d time.Duration) {
	m.total += d
	m.count++
}

func (m mean) seconds() float64 { return m.total.Seconds() / float64(max(1, m.count)) }

// measureActivity completes the figures after the cluster has stopped.
func (s *simulation) measureActivity() {
	totals := s.activity.totals
	if totals == nil {
		return
	}
	for _, kind := range []string{"join", "update", "leave"} {
		delays := s.eventDelays(kind)
		totals[Metric(kind+" events")] = float64(delays.count)
		totals[Metric(kind+" events: mean delay, s")] = delays.seconds()
	}
	durations := make(map[callKind]mean)
	for _, c := range s.calls {
		if c.from >= s.workloadBeganAt {
			m := durations[c.kind]
			m.add(c.length())
			durations[c.kind] = m
		}
	}
	for kind, m := range durations {
		totals[Metric(kind+": mean, s")] = m.seconds()
	}
	for metric, m := range s.outcome.Measurements {
		totals[metric] = m.Value
	}
	s.outcome.Activity = totals
}

// eventDelays returns the times from the presumed causes of the events of a kind to those events.
// It covers the time from the start of the workload until the cluster stops.
func (s *simulation) eventDelays(kind string) (delays mean) {
	updates := s.callsOf(callUpdate)
	for _, p := range s.processes {
		for _, e := range p.App.events {
			number, exists := s.numberOf(e.member.Name)
			if e.kind != kind || !exists || e.at < s.workloadBeganAt || e.at >= s.stopBeganAt {
				continue
			}
			causedAt := max(s.history.lastChange(number, e.at), s.history.lastChange(p.Number, e.at))
			for _, c := range updates {
				if c.caller.Number == number && c.from <= e.at {
					causedAt = max(causedAt, c.from)
				}
			}
			delays.add(e.at - causedAt)
		}
	}
	return delays
}
