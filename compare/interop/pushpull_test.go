package interop_test

// This file tests large push/pulls between the libraries.

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/wire"
)

// withoutPeriodicTasks returns o with intervals so long that no probe, gossip or push/pull runs
// during a test.
func withoutPeriodicTasks(o node.Options) node.Options {
	o.ProbeInterval, o.GossipInterval, o.PushPullInterval = time.Hour, time.Hour, time.Hour
	return o
}

// TestPushPullTransfersManyMembers transfers 300 members from one library to the other in a single
// push/pull, in both directions and in every setting of the matrix.
func TestPushPullTransfersManyMembers(t *testing.T) {
	for _, s := range pairwiseSettings() {
		for side, libs := range [][2]node.Library{{theirs, thisLibrary}, {thisLibrary, theirs}} {
			t.Run(fmt.Sprintf("%v/%s to %s", s, libs[0].Name(), libs[1].Name()), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					transferStates(t, libs[0], libs[1], s, s.options(side, "holder"), s.options(1-side, "joiner"))
				})
			})
		}
	}
}

// transferStates checks that a joining node receives all 300 members and the user state of the node
// that holds them.
func transferStates(t *testing.T, holderLib, joinerLib node.Library, s setting, holderOpts, joinerOpts node.Options) {
	c := newCluster(t)
	defer c.stop()
	holder := c.add(holderLib, withoutPeriodicTasks(holderOpts))
	joiner := c.add(joinerLib, withoutPeriodicTasks(joinerOpts))
	want := injectMembers(t, c, holder, 300, s)

	holder.App.SetState(strings.Repeat("state", 20000))
	c.join(joiner, holder)
	got := make(map[string]node.Member)
	for _, m := range joiner.Members() {
		got[m.Name] = m
	}
	want["holder"], want["joiner"] = holder.local(), joiner.local()
	require.Equal(t, want, got)
	require.Len(t, joiner.App.Events(""), 302)
	require.Equal(t, []node.State{{Prefix: strings.Repeat("state", 20000), Join: true}}, joiner.App.States())
	c.requireNoWarnings()
}

// injectMembers adds count members to a node, through a push/pull that neither library has encoded.
// It returns the members by name.
func injectMembers(t *testing.T, c *cluster, p *peer, count int, s setting) map[string]node.Member {
	var states []wire.Member
	want := make(map[string]node.Member)
	for i := range count {
		ip := [4]byte{10, 9}
		binary.BigEndian.PutUint16(ip[2:], uint16(i))
		st := wire.Member{
			Name: fmt.Sprintf("n%03d", i), Addr: ip[:], Port: 7946, Incarnation: 1,
			Meta: bytes.Repeat([]byte("m"), i), Protocol: uint8(1 + i%5),
		}
		states = append(states, st)
		want[st.Name] = node.Member{
			Name: st.Name, Addr: netip.AddrPortFrom(netip.AddrFrom4(ip), 7946).String(), Meta: string(st.Meta),
			PMin: 1, PMax: 5, PCur: st.Protocol,
		}
	}
	stream := wire.PushPull(states, true, nil)
	if len(s.keys) > 0 {
		stream = wire.SealFrame(s.keys[0], s.label, stream)
	}
	if s.label != "" {
		stream = wire.Label(s.label, stream)
	}
	end := c.Net.Listen(netip.MustParseAddrPort("10.9.255.255:1"))
	defer end.Close()
	conn, err := end.Dial(p.addr.String(), time.Second)
	require.NoError(t, err)
	defer conn.Close()
	_, err = conn.Write(stream)
	require.NoError(t, err)
	_, err = io.Copy(io.Discard, conn)
	require.NoError(t, err)
	c.waitFor(time.Second, "states are merged", func() bool { return len(p.Members()) == count+1 })
	return want
}
