package interop_test

// This file tests the hold of a dead message in a mixed cluster.

import (
	"bytes"
	"fmt"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/wire"
)

// A node of this library holds a dead message whichever library sent it, and a member of either
// library refutes it in time.
func TestHeldDeathIsRefutedInMixedCluster(t *testing.T) {
	libraries := []node.Library{theirs, thisLibrary}
	for _, accuser := range libraries {
		for _, accused := range libraries {
			t.Run(fmt.Sprintf("%s accuses %s", accuser.Name(), accused.Name()), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					require.Equal(t, "join", eventsAfterFalseDeath(t, accuser, accused, thisLibrary))
				})
			})
		}
	}
}

// A node of v0.7.0 removes the member until the refutation arrives.
func TestReferenceAppliesDeadMessageImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.Equal(t, "join leave join", eventsAfterFalseDeath(t, thisLibrary, thisLibrary, theirs))
	})
}

// eventsAfterFalseDeath lets one node declare a healthy member dead, and returns the events about
// that member at a third node. The accuser's packets to and about the member are lost until it
// sends the dead message, so the third node has not suspected the member before.
func eventsAfterFalseDeath(t *testing.T, accuserLib, accusedLib, observerLib node.Library) string {
	c := newCluster(t)
	defer c.stop()
	add := func(lib node.Library, name string) *peer {
		// A push/pull would carry the suspicion, and the member would refute it early.
		return c.add(lib, node.Options{Name: name, Settings: []string{"PushPullInterval=0s"}})
	}
	accuser, accused, observer := add(accuserLib, "accuser"), add(accusedLib, "accused"), add(observerLib, "observer")
	c.join(accused, accuser)
	c.join(observer, accuser, accused)
	c.awaitConvergence(time.Minute)
	time.Sleep(time.Minute)

	deadMessage := wire.Dead(accused.Name, 1, accuser.Name)
	var isDeathSent atomic.Bool
	c.Net.SetFilter(func(from, to netip.AddrPort, packet []byte) bool {
		if to == observer.addr && bytes.Contains(packet, deadMessage) {
			isDeathSent.Store(true)
		}
		isAboutAccused := to == accused.addr || bytes.Contains(packet, []byte(accused.Name))
		return from != accuser.addr || !isAboutAccused || isDeathSent.Load()
	})
	c.waitFor(2*time.Minute, "the accuser sends the dead message", isDeathSent.Load)
	time.Sleep(time.Minute)
	c.awaitConvergence(time.Minute)
	return eventKinds(observer, accused.Name)
}
