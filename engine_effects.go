package memberlist

// This file carries out the effects that the core produces, after the engine's mutex has been
// released.

import (
	"bytes"
	"log/slog"
	"sync/atomic"
)

// effectRunner carries out the core's effects. It runs without the engine's lock, on the goroutine
// whose step produced the effects. That may be a packet reader or the timer goroutine, so it hands
// delegate calls to lanes and stream I/O to new goroutines.
type effectRunner struct {
	nodeDeps
	engine     *engine
	outbound   *outbound
	streams    *streamManager
	rejoin     func()             // contacts the seeds
	roundTrips *lane[roundTrip]   // calls NotifyPingComplete
	gossipLane *lane[gossipRound] // calls SelectNodes and GetBroadcasts
	polled     polledRound        // used only on the gossip lane

	// lastSelection is the most recent result of SelectNodes for gossip. It supplies the targets
	// for membership updates while the gossip lane is busy.
	lastSelection atomic.Pointer[nodeSelection]
}

// run carries out the effects of one step. Calls from different goroutines may overlap.
func (r *effectRunner) run(fx *effects) {
	for _, w := range fx.ackedWaiters {
		w.done <- struct{}{}
	}
	r.outbound.sendAll(fx.packets)
	for _, l := range fx.logs { // after the packets, because the log output may block briefly
		r.log.emit(l.event.levelFor(l.isRoutine), l.event, l.values, l.pc)
	}
	for _, done := range fx.signals { // after the packets, because a waiter may call Shutdown
		close(done)
	}
	// A stuck lane does not start rounds, so every step with effects checks for it.
	r.gossipLane.warnIfStuck(r.log, "Config.Delegate: GetBroadcasts, or Config.NodeSelection,")
	r.runGossipRound(fx)
	if fx.metrics.probeEnded {
		r.gossipUserBroadcastsAfterProbe()
	}
	for _, t := range fx.streams {
		r.tasks.start(func() { r.runStreamTask(t) })
	}
	r.queueRoundTrips(fx.rtts)
	r.reportMetrics(fx)
}

// runStreamTask performs stream I/O that the core requested: a single exchange, an attempt to
// rejoin through the seeds, or all the exchanges of one push/pull round. Each task runs on its own
// goroutine and may block.
func (r *effectRunner) runStreamTask(t streamTask) {
	switch t.kind {
	case streamFallbackPing:
		r.streams.runFallbackPing(t)
	case streamSeeds:
		r.rejoin()
	case streamLeave:
		r.streams.sendLeave(t)
	case streamIdentify:
		r.streams.identify(t)
	case streamReconnect:
		r.streams.verifyAndPushPull(t.node)
	case streamPushPull:
		r.streams.runPushPull(t.node, slog.LevelDebug)
	case streamDeltaSync:
		r.streams.runDeltaSync(t.node, deltaSyncOptions{manyDiffer: t.largeDiff})
	case streamPeriodicPushPull:
		partners := t.partners
		if partners == nil {
			filter := targetFilter{purpose: forPushPull}
			selection := r.callSelectNodes(filter)
			partners = r.chooseFrom(selection, r.config.PushPullNodes, filter)
		}
		r.streams.runAntiEntropyRound(partners, t.firstView)
	}
}

// reportMetrics emits the metrics that the core recorded in fx, and warns about rejected ping-reqs.
func (r *effectRunner) reportMetrics(fx *effects) {
	r.meter.addCoreCounts(&fx.metrics)
	if rejected := fx.metrics.numRelaysRejected; rejected > 0 {
		r.meter.drop(indirectPingMsg.String(), rejected)
		r.log.write(tooManyPingReqs)
	}
	if fx.sampleQueue {
		r.meter.sample(metricQueue, r.outbound.broadcasts.NumQueued())
	}
}

// newRoundTripLane returns the lane that reports acked probes to the PingDelegate. The delegate may
// be slow, so it must not be called on the goroutine that reads packets.
func newRoundTripLane(s nodeDeps) *lane[roundTrip] {
	return newLane(s.tasks, s.config, func(rt roundTrip) int { return len(rt.payload) },
		func(rt roundTrip) { s.dispatcher.callNotifyPingComplete(rt.node, rt.rtt, rt.payload) })
}

// queueRoundTrips queues round-trip time samples for the PingDelegate, if there is one. Samples
// that do not fit in the lane are dropped and counted.
func (r *effectRunner) queueRoundTrips(rtts []roundTrip) {
	if r.config.effectivePing() == nil {
		return
	}
	for _, rt := range rtts {
		rt.payload = bytes.Clone(rt.payload)
		if !r.roundTrips.put(rt) {
			r.meter.drop(dropKindRoundTrip, 1)
		}
	}
}
