package test

// This file defines what the visitors of TestUptimeInVirtualTime do. Each kind of visit leaves a
// different kind of state behind in the residents.

import (
	"context"
	"fmt"
	"strings"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// The residents have the first slots of the hostNetwork, and a visit has the following two.
const (
	visitorSlot  = numResidents
	namesakeSlot = numResidents + 1
	numHostSlots = numResidents + 2
)

// visitKinds lists the visits of a day with churn. Its length is not a multiple of numResidents, so
// each resident is the contact for every kind.
var visitKinds = []func(*uptimeVisit){
	(*uptimeVisit).crash,
	(*uptimeVisit).vanish,
	(*uptimeVisit).leave,
	(*uptimeVisit).joinUnwanted,
	(*uptimeVisit).crashAndBeForgotten,
	(*uptimeVisit).leaveAfterWrite,
	(*uptimeVisit).joinWithWrongKey,
	(*uptimeVisit).moveAndVanish,
	(*uptimeVisit).joinWithWrongLabel,
	(*uptimeVisit).crashAfterConflict,
	(*uptimeVisit).crashAfterJoin,
}

// uptimeVisit is the life of one visitor.
type uptimeVisit struct {
	*uptimeCluster
	name    string
	contact *uptimeNode   // the resident that the visitor joins
	started []*uptimeNode // the visitor, and any other process with its name
	keys    []string      // the keys that the visit has added to the map
}

// runVisit runs one visit to its end, after which the residents are alone again.
func (u *uptimeCluster) runVisit(kind func(*uptimeVisit)) {
	u.numVisits++
	v := &uptimeVisit{
		uptimeCluster: u,
		name:          fmt.Sprintf("visitor-%06d", u.numVisits),
		contact:       u.residents[u.numVisits%numResidents],
	}
	defer v.stop() // a failed check must not leave nodes running in the bubble
	kind(v)
	v.stop()
	u.awaitMembers(numResidents)
	v.cleanUp()
}

// crash ends the process, and measures how long the residents take to detect that.
func (v *uptimeVisit) crash() {
	v.joinAndWork(refusesWhenGone)
	v.stop()
	crashedAt := time.Now()
	v.awaitMembers(numResidents)
	synctest.Wait() // the last NotifyLeave may still be running
	v.detectionTimes = append(v.detectionTimes, v.lastLeaveAt.Load().Sub(crashedAt))
}

func (v *uptimeVisit) crashAndBeForgotten() {
	v.crash()
	require.NoError(v.t, v.contact.Forget(v.t.Context(), v.name))
}

// crashAfterJoin ends the process before any resident has probed it.
func (v *uptimeVisit) crashAfterJoin() {
	v.join(v.start(visitorSlot, refusesWhenGone))
	v.stop()
	time.Sleep(time.Minute)
}

// crashAfterConflict lets a second process claim the visitor's name, and then ends both.
func (v *uptimeVisit) crashAfterConflict() {
	v.joinAndWork(refusesWhenGone)
	v.tryJoin(v.start(namesakeSlot, refusesWhenGone))
}

// crashDuringIsolation isolates a resident, which misses the visitor and writes to its map.
func (v *uptimeVisit) crashDuringIsolation() {
	isolated := v.residents[(v.numVisits+1)%numResidents]
	v.network.Partition([]string{isolated.host.endpointName})
	require.NoError(v.t, isolated.data().Set(isolationKey, v.name))
	time.Sleep(5 * time.Minute)
	v.join(v.start(visitorSlot, refusesWhenGone))
	time.Sleep(time.Minute)
	v.stop()
	time.Sleep(5 * time.Minute)
	v.network.Heal()
}

func (v *uptimeVisit) vanish() { v.joinAndWork(silentWhenGone) }

// moveAndVanish restarts the visitor at another address, where its host then stops responding.
func (v *uptimeVisit) moveAndVanish() {
	v.joinAndWork(refusesWhenGone)
	v.stop()
	v.tryJoin(v.start(namesakeSlot, silentWhenGone))
}

func (v *uptimeVisit) leave() {
	visitor := v.joinAndWork(refusesWhenGone)
	require.NoError(v.t, visitor.Leave(time.Minute))
}

// leaveAfterWrite makes Leave hand over a broadcast.
func (v *uptimeVisit) leaveAfterWrite() {
	visitor := v.joinAndWork(refusesWhenGone)
	require.NoError(v.t, visitor.data().Set(v.name, "leaving"))
	require.NoError(v.t, visitor.Leave(time.Minute))
}

func (v *uptimeVisit) joinUnwanted() {
	v.name = unwantedPrefix + v.name
	v.joinAndBeRejected()
}

func (v *uptimeVisit) joinWithWrongKey() {
	v.joinAndBeRejected(func(cfg *memberlist.Config) { cfg.SecretKey = numberedSecretKey(-v.numVisits) })
}

func (v *uptimeVisit) joinWithWrongLabel() {
	v.joinAndBeRejected(func(cfg *memberlist.Config) { cfg.Label = v.name })
}

// The steps of which the visits consist.

// start starts a process with the visitor's name at a new address, which becomes a seed.
func (v *uptimeVisit) start(slot int, whenGone goneBehavior, options ...option) *uptimeNode {
	n := v.startNode(v.name, v.network.newHost(slot, whenGone), options...)
	v.started = append(v.started, n)
	seeds := addresses(n.Memberlist)
	v.extraSeeds.Store(&seeds)
	return n
}

// stop ends all processes of the visit that are still running, without a leave.
func (v *uptimeVisit) stop() {
	for _, n := range v.started {
		require.NoError(v.t, n.Shutdown())
	}
}

func (v *uptimeVisit) join(n *uptimeNode) { joinNode(v.t, n.Memberlist, v.contact.Memberlist) }

// tryJoin calls a Join that may fail, and lets the node run for a minute.
func (v *uptimeVisit) tryJoin(n *uptimeNode) {
	_, _ = n.Join(addresses(v.contact.Memberlist))
	time.Sleep(time.Minute)
}

func (v *uptimeVisit) joinAndBeRejected(options ...option) {
	v.tryJoin(v.start(visitorSlot, refusesWhenGone, options...))
	require.NotContains(v.t, memberNames(v.contact.Memberlist), v.name)
}

// joinAndWork starts a visitor that joins, and that exchanges each kind of data with the residents.
func (v *uptimeVisit) joinAndWork(whenGone goneBehavior) *uptimeNode {
	t := v.t
	visitor := v.start(visitorSlot, whenGone)
	v.join(visitor)
	v.awaitMembers(numResidents + 1)

	// The large value does not fit in a packet, so only Reconcile carries it.
	largeKey := "large/" + v.name
	v.keys = []string{v.name, largeKey}
	require.NoError(t, visitor.data().Set(v.name, "present"))
	require.NoError(t, v.contact.data().Set(largeKey, strings.Repeat("x", 2000)))
	require.NoError(t, v.contact.broadcaster.Broadcast("note/"+v.name, []byte("not for the map")))
	for _, n := range []*uptimeNode{visitor, v.contact} {
		n.meta.set(v.name)
		require.NoError(t, n.UpdateNode(time.Minute))
	}
	for _, resident := range v.residents {
		require.NoError(t, resident.SendReliable(visitor.LocalNode(), []byte("hello")))
	}
	require.NoError(t, visitor.SendReliable(v.contact.LocalNode(), []byte("hello")))

	// A watcher that has ended must not leave anything behind either.
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Second)
	defer cancel()
	for range v.contact.Changes(ctx) {
	}

	for _, resident := range v.residents {
		for _, key := range v.keys {
			waitUntil(t, 10*time.Minute, "the residents have "+key, func() bool { return resident.hasKey(key) })
		}
	}
	require.True(t, visitor.hasKey(permanentKey))
	return visitor
}

// cleanUp sends messages to the visitor that has gone, and deletes its keys.
func (v *uptimeVisit) cleanUp() {
	if len(v.keys) == 0 {
		return // the application has never dealt with this visitor
	}
	gone := v.started[0].LocalNode()
	require.Error(v.t, v.contact.SendReliable(gone, []byte("too late")))
	_ = v.contact.SendBestEffort(gone, []byte("too late")) // may or may not report the loss
	for _, key := range v.keys {
		require.NoError(v.t, v.contact.data().Delete(key))
		v.numDeletedKeys++
	}
}
