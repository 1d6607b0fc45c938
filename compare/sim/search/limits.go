package search

// This file moves plans to the limits of the conditions in bounds.md. A guarantee is most likely to
// fail just inside its conditions, where the values of the dimensions rarely lie. The limits of a
// fault's length and of the bandwidth depend on the steps, so the aims draw those.
//
// All limits come from assumptions.go, so the plans follow when a condition changes.

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"strings"
	"time"
)

// The probability that a plan is moved to each limit. The limits are drawn independently of each
// other and of the plan's aim, so they also occur together, and with every kind of step.
const (
	lossLimitChance         = 0.06
	delayLimitChance        = 0.1
	ordinaryRoundTripChance = 0.14
	lowerRoundTripChance    = 0.12 // for a limit that one of roundTripConditions sets
)

// With maxLastMessages messages that take lastMessageDelay each, a node's backlog is just inside
// both limits of the wait in Shutdown.
const (
	lastMessageDelay = maxDrainStall * 95 / 100
	maxLastMessages  = int(maxDrainTime / lastMessageDelay)
)

// delaySettings lists the settings that make a callback or a transport write take time.
const delaySettings = "NotifyMsgDelay EventDelay GetBroadcastsDelay LocalStateDelay MergeDelay NotifyMergeDelay " +
	"AckDelay PingCompleteDelay WriteDelay"

// roundTripConditions are the conditions with which single checks limit the round trip further than
// the ordinary conditions do.
var roundTripConditions = []func(*Setup) bool{
	(*Setup).acksWithinProbe,
	(*Setup).refutesWithinHold,
	(*Setup).acksReliableInTime,
	(*Setup).keepsOrderAtLeave,
	(*Setup).hasTimeForFallback,
	func(su *Setup) bool { return !su.hasSlowTransport() },
	func(su *Setup) bool { return su.roundTrip() <= su.maxIdleTransfer() },
}

// drawLimits moves the plan to some of the limits. If hasLongestRoundTrip is set, the limit of the
// ordinary round trip is always among them.
func (p *Plan) drawLimits(rng *rand.Rand, hasLongestRoundTrip bool) {
	p.drawSettings(rng, []dimension{{"Loss", lossLimitChance, fmt.Sprint(maxOrdinaryLoss)}})
	if rng.Float64() < delayLimitChance {
		p.drawLongestDelays(rng)
	}
	// The round trip comes last, because its limits depend on the other settings.
	switch lot := rng.Float64(); {
	case hasLongestRoundTrip || lot < ordinaryRoundTripChance:
		p.drawLongestRoundTrip(rng, nil)
	case lot < ordinaryRoundTripChance+lowerRoundTripChance:
		p.drawLongestRoundTrip(rng, roundTripConditions)
	}
}

// drawLongestDelays makes all callbacks, or about half of them, take as long as they may. Many
// checks excuse a slow NotifyMsg, so a plan in which all are slow would not test the others for
// those.
func (p *Plan) drawLongestDelays(rng *rand.Rand) {
	chance := pick(rng, 0.5, 1)
	for name := range strings.FieldsSeq(delaySettings) {
		p.drawSettings(rng, []dimension{{name, chance, maxOrdinaryDelay.String()}})
	}
}

// drawLongestRoundTrip puts all pairs of nodes, or two sites, just below a limit of the round trip.
// That is the ordinary limit, unless some of the given conditions set lower ones for this plan.
func (p *Plan) drawLongestRoundTrip(rng *rand.Rand, conditions []func(*Setup) bool) {
	// In every preset, TCPTimeout sets a lower limit than ProbeInterval does. This value lifts it.
	longTimeout := 20 * p.drawnSetup().config.ProbeInterval
	p.drawSettings(rng, []dimension{{"Config.TCPTimeout", 0.25, longTimeout.String()}})

	su := p.drawnSetup()
	limit := su.longestRoundTrip((*Setup).hasOrdinaryRoundTrip)
	var lower []time.Duration
	for _, condition := range conditions {
		if longest := su.longestRoundTrip(condition); longest < limit && !slices.Contains(lower, longest) {
			lower = append(lower, longest)
		}
	}
	if len(lower) > 0 {
		limit = pick(rng, lower...)
	}
	if limit > 0 {
		p.drawSettings(rng, []dimension{
			{"RoundTrip", 1, justBelow(rng, limit).String()},
			{"Paths", 1, fmt.Sprint(pathsEqual, " ", pathsSites)},
		})
	}
}

// longestRoundTrip returns the longest RoundTrip with which the setup would meet a condition, or 0
// if there is none. The condition must also hold for all shorter round trips.
func (su *Setup) longestRoundTrip(condition func(*Setup) bool) time.Duration {
	const maxMilliseconds = 60_000
	trial := *su
	numMilliseconds := sort.Search(maxMilliseconds, func(i int) bool {
		trial.RoundTrip = time.Duration(i+1) * time.Millisecond
		return !condition(&trial)
	})
	return time.Duration(numMilliseconds) * time.Millisecond
}

// justBelow returns a duration in whole milliseconds that is at most a limit, and within 5% of it.
func justBelow(rng *rand.Rand, limit time.Duration) time.Duration {
	limit = limit.Truncate(time.Millisecond)
	return between(rng, limit*95/100, limit)
}
