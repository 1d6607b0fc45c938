package observed

// This file compares the presets, the methods of Config, and what Create makes of a Config.

import (
	"net"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

func TestConfigPresets(t *testing.T) {
	compare(t, func(w *world) {
		for name, c := range map[string]*memberlist.Config{
			"LAN":   memberlist.DefaultLANConfig(),
			"WAN":   memberlist.DefaultWANConfig(),
			"Local": memberlist.DefaultLocalConfig(),
		} {
			w.observe(name+" addresses", c.Name, c.BindAddr, c.BindPort, c.AdvertiseAddr, c.AdvertisePort, c.DNSConfigPath)
			w.observe(name+" probes", c.ProbeInterval, c.ProbeTimeout, c.IndirectChecks, c.DisableTcpPings, c.AwarenessMaxMultiplier)
			w.observe(name+" suspicion", c.SuspicionMult, c.SuspicionMaxTimeoutMult, c.DeadNodeReclaimTime)
			w.observe(name+" gossip", c.GossipInterval, c.GossipNodes, c.GossipToTheDeadTime, c.RetransmitMult)
			w.observe(name+" streams", c.PushPullInterval, c.TCPTimeout)
			w.observe(name+" wire", c.ProtocolVersion, c.EnableCompression, c.GossipVerifyIncoming, c.GossipVerifyOutgoing)
			w.observe(name+" queues", c.UDPBufferSize, c.HandoffQueueDepth, c.QueueCheckInterval)
		}
	})
}

func TestConfigMethods(t *testing.T) {
	compare(t, func(w *world) {
		plain := w.start("a").config
		strict := w.start("b", func(a *app) {
			a.config.SecretKey = []byte("0123456789abcdef")
			a.config.CIDRsAllowed, _ = memberlist.ParseCIDRs([]string{"10.0.0.0/8"})
		}).config
		outside := net.IP{192, 0, 2, 1}
		w.observe("BuildVsnArray", plain.BuildVsnArray())
		w.observe("EncryptionEnabled", plain.EncryptionEnabled(), strict.EncryptionEnabled())
		w.observe("IPAllowed", plain.IPAllowed(outside), strict.IPAllowed(outside))
		w.observe("IPMustBeChecked", plain.IPMustBeChecked(), strict.IPMustBeChecked())
		w.requireAllMethods(reflect.TypeFor[*memberlist.Config]())
		w.observe("Keyring after Create", string(strict.Keyring.GetPrimaryKey()))
		w.observe("invalid CIDR", format(memberlist.ParseCIDRs([]string{" 10.0.0.0/8", "x"})))
		w.observe("empty CIDR", format(memberlist.ParseCIDRs([]string{""})))
	}, difference{
		what:  "The error for a list of empty CIDRs gives the reason.",
		guide: reworded,
		shows: []expected{{
			of:     "empty CIDR",
			theirs: "[], 1 error occurred: * invalid cidr:",
			ours:   "[], 1 error occurred: * invalid cidr: all entries are empty, which would allow every address",
		}},
	})
}

func TestCreateWithInvalidConfig(t *testing.T) {
	compare(t, func(w *world) {
		create := func(label string, change option) {
			w.observeOrPanic(label, func() string {
				if _, err := w.create("a", change); err != nil {
					return "error"
				}
				return "success"
			})
		}
		create("short key", func(a *app) { a.config.SecretKey = []byte("short") })
		create("protocol version", func(a *app) { a.config.ProtocolVersion = 0 })
		create("long label", func(a *app) { a.config.Label = strings.Repeat("x", memberlist.LabelMaxSize+1) })
		create("long name", func(a *app) { a.config.Name = strings.Repeat("x", 513) })
		create("delegate version", func(a *app) { a.config.DelegateProtocolVersion = 1 })
		create("small packets", func(a *app) { a.config.UDPBufferSize = 127 })
		create("negative port", func(a *app) { a.config.BindPort = -1 })
		create("outside own CIDRs", func(a *app) { a.config.CIDRsAllowed, _ = memberlist.ParseCIDRs([]string{"192.0.2.0/24"}) })
	}, difference{
		what:  "Create checks more settings.",
		guide: "`Create` rejects a `DelegateProtocolVersion` outside its range",
		shows: []expected{
			{of: "delegate version", theirs: "success", ours: "error"},
			{of: "outside own CIDRs", theirs: "success", ours: "error"},
			{of: "small packets", theirs: "success", ours: "error"},
			{of: "negative port", theirs: "success", ours: "error"},
			{of: "long name", theirs: "success", ours: "error"},
		},
	})
}

// TestConfigChangedAfterCreate uses nodes without timers, because v0.7.0 would otherwise read the
// Config while the scenario writes it.
func TestConfigChangedAfterCreate(t *testing.T) {
	compare(t, func(w *world) {
		withoutTimers := func(a *app) {
			a.config.ProbeInterval = 0
			a.config.GossipInterval = 0
			a.config.PushPullInterval = 0
		}
		late := w.start("late", withoutTimers, func(a *app) {
			a.config.Delegate = nil
			a.config.Events = nil
			a.config.Alive = nil
			a.config.Merge = nil
		})
		late.setDelegates()
		w.join(late, w.start("seed", withoutTimers))
		w.observe("calls of delegates that were missing", late.take())

		replaced := w.start("replaced", withoutTimers)
		successor := newApp("successor")
		successor.empty = w.empty
		replaced.config.Events = successor
		w.join(replaced, w.start("seed", withoutTimers))
		time.Sleep(gossipTime)
		w.observe("calls of a delegate that replaces another", successor.take())
	}, difference{
		what:  "A delegate cannot be replaced after Create.",
		guide: "`Create` copies the `Config`",
		shows: []expected{{of: "calls of a delegate that replaces another", theirs: "[NotifyJoin(seed)]", ours: "[]"}},
	})
}
