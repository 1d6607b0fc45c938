package dropin

// This file tests real Serf agents in virtual time.

import (
	"flag"
	"fmt"
	"io"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/simnet"
)

var numSerfLeaves = flag.Int("leaves", 10, "number of clusters in TestSerfReportsGracefulLeaveOnWAN")

// Two agents are partitioned, and an operator may remove each from the other's member list. After
// such a force-leave they stay apart, unless the application has configured the library to
// reconnect.
func TestSerfControlsReconnecting(t *testing.T) {
	for name, run := range map[string]struct {
		preset     func() *memberlist.Config
		setting    string // a duration in Config that the application doubles
		forceLeave bool
		wantMerged bool
	}{
		"partition":          {preset: memberlist.DefaultWANConfig, wantMerged: true},
		"force-leave on WAN": {preset: memberlist.DefaultWANConfig, forceLeave: true},
		"force-leave on LAN": {preset: memberlist.DefaultLANConfig, forceLeave: true},
		"other setting":      {preset: memberlist.DefaultLANConfig, setting: "ProbeInterval", forceLeave: true},
		"chosen interval":    {preset: memberlist.DefaultLANConfig, setting: "ReconnectInterval", forceLeave: true, wantMerged: true},
		"chosen timeout":     {preset: memberlist.DefaultWANConfig, setting: "ReconnectTimeout", forceLeave: true, wantMerged: true},
		"copy of WAN":        {preset: copyOfExported(memberlist.DefaultWANConfig), forceLeave: true},
		"copy of local":      {preset: copyOfExported(memberlist.DefaultLocalConfig), forceLeave: true},
		"chosen in a copy": {
			preset: copyOfExported(memberlist.DefaultLANConfig), setting: "ReconnectInterval", forceLeave: true, wantMerged: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			if _, ok := reflect.TypeFor[memberlist.Config]().FieldByName(run.setting); run.setting != "" && !ok {
				t.Skip("hashicorp/memberlist does not have this setting")
			}
			synctest.Test(t, func(t *testing.T) {
				network := newNetwork(t)
				start := func(name, addr string) (*serf.Serf, *simnet.Endpoint) {
					endpoint := network.Listen(netip.MustParseAddrPort(addr))
					cfg := serf.DefaultConfig()
					cfg.NodeName = name
					cfg.LogOutput = io.Discard
					cfg.MemberlistConfig = run.preset()
					cfg.MemberlistConfig.LogOutput = io.Discard
					cfg.MemberlistConfig.Transport = simnet.NewTransport[memberlist.Packet, memberlist.Address](endpoint, false, false)
					if run.setting != "" {
						field := reflect.ValueOf(cfg.MemberlistConfig).Elem().FieldByName(run.setting)
						field.SetInt(2 * field.Int())
					}
					agent, err := serf.Create(cfg)
					require.NoError(t, err)
					t.Cleanup(func() { _ = agent.Shutdown() })
					return agent, endpoint
				}
				a, endpointA := start("a", "10.0.0.1:7946")
				b, endpointB := start("b", "10.0.0.2:7946")
				setPartitioned := func(on bool) {
					network.Cut(endpointA, endpointB, on)
					network.Cut(endpointB, endpointA, on)
				}
				numMembers := func() int { return a.Memberlist().NumMembers() + b.Memberlist().NumMembers() }
				_, err := b.Join([]string{"10.0.0.1:7946"}, true)
				require.NoError(t, err)
				time.Sleep(10 * time.Second)

				setPartitioned(true)
				time.Sleep(4 * time.Minute)
				require.Equal(t, 2, numMembers())
				if run.forceLeave {
					require.NoError(t, a.RemoveFailedNodePrune("b"))
					require.NoError(t, b.RemoveFailedNodePrune("a"))
				}
				time.Sleep(time.Minute) // Serf's last dial times out
				setPartitioned(false)
				time.Sleep(2 * time.Minute)
				require.Equal(t, run.wantMerged, numMembers() > 2)
			})
		})
	}
}

// copyOfExported returns a function that copies only the exported fields of a preset, as libraries
// do that merge or copy structs by reflection.
func copyOfExported(preset func() *memberlist.Config) func() *memberlist.Config {
	return func() *memberlist.Config {
		copied := new(memberlist.Config)
		from := reflect.ValueOf(preset()).Elem()
		for i := range from.NumField() {
			if field := reflect.ValueOf(copied).Elem().Field(i); field.CanSet() {
				field.Set(from.Field(i))
			}
		}
		return copied
	}
}

// Serf's agent decodes its key from Base64, so it passes an empty key if there is none.
func TestSerfWithoutEncryptionDoesNotWarnOfEmptyKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lines strings.Builder
		endpoint := newNetwork(t).Listen(netip.MustParseAddrPort("10.0.0.1:7946"))
		cfg := serf.DefaultConfig()
		cfg.LogOutput = io.Discard
		cfg.MemberlistConfig.LogOutput = &lines
		cfg.MemberlistConfig.SecretKey = []byte{}
		cfg.MemberlistConfig.Transport = simnet.NewTransport[memberlist.Packet, memberlist.Address](endpoint, false, false)
		agent, err := serf.Create(cfg)
		require.NoError(t, err)
		require.NoError(t, agent.Shutdown())
		require.NotContains(t, lines.String(), "[WARN]")
	})
}

// Serf reports a member as failed if the leave overtakes the leave intent, which the agent has just
// gossiped.
func TestSerfReportsGracefulLeaveOnWAN(t *testing.T) {
	const size = 5
	numFailed, numEvents := 0, 0
	for seed := range uint64(*numSerfLeaves) {
		synctest.Test(t, func(t *testing.T) {
			network := simnet.NewNetwork(simnet.WAN(), seed)
			defer network.Close()
			events := make(chan serf.Event, 1000)
			var agent *serf.Serf
			var addrs []string
			for i := range size {
				addr := network.NewAddr()
				cfg := serf.DefaultConfig()
				cfg.NodeName = fmt.Sprint("n", i)
				cfg.LogOutput = io.Discard
				cfg.EventCh = events
				cfg.MemberlistConfig = memberlist.DefaultWANConfig()
				cfg.MemberlistConfig.LogOutput = io.Discard
				cfg.MemberlistConfig.Transport = simnet.NewTransport[memberlist.Packet, memberlist.Address](
					network.Listen(addr), false, false)
				var err error
				agent, err = serf.Create(cfg)
				require.NoError(t, err)
				defer agent.Shutdown()
				if i > 0 {
					_, err = agent.Join(addrs, true)
					require.NoError(t, err)
				}
				addrs = append(addrs, addr.String())
			}
			time.Sleep(20 * time.Second)
			require.NoError(t, agent.Leave())
			time.Sleep(5 * time.Second)
			for len(events) > 0 {
				switch (<-events).EventType() {
				case serf.EventMemberFailed:
					numFailed++
				case serf.EventMemberLeave:
					numEvents++
				}
			}
		})
	}
	t.Logf("%d of %d peers reported a failure", numFailed, *numSerfLeaves*(size-1))
	require.Equal(t, *numSerfLeaves*size, numEvents)
	require.Zero(t, numFailed)
}
