package history

// This file tests the advice for members that the member list no longer has.

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

func TestUnlistedMemberAdvice(t *testing.T) {
	const (
		withoutAddr = "and of x.\n"
		retry       = "run this command again with its name when it responds."
	)
	drops := func(addr string) func(scenario) {
		return func(s scenario) { s.observe("a", 130, 0, memberlist.ReasonDropped, "x", addr) }
	}
	for name, test := range map[string]struct {
		change func(scenario)
		listed listing
		want   string // the end of the report
	}{
		"IPv4": {
			change: drops("10.0.0.9:7946"),
			want:   "(last seen at 10.0.0.9:7946).\n    memberlist doctor -label shop seed 10.0.0.9:7946\n",
		},
		"IPv6": {
			change: drops("[fd00::9]:7946"),
			want:   "\n    memberlist doctor -label shop seed '[fd00::9]:7946'\n",
		},
		"no address":     {change: func(scenario) {}, want: withoutAddr},
		"not an address": {change: drops("-key x"), want: withoutAddr},
		"address is taken": {
			change: drops("10.0.0.1:7946"), listed: listing{isTaken: map[string]bool{"10.0.0.1:7946": true}},
			want: withoutAddr,
		},
		"loopback of another host": {change: drops("127.0.0.1:7946"), listed: listing{hasRemote: true}, want: withoutAddr},
		"address precedes a return": {
			change: func(s scenario) {
				s.dies("x", 10, 60, "a", "b")
				s.observe("a", 40, 0, memberlist.ReasonDropped, "x", "10.0.0.9:7946")
			},
			want: withoutAddr,
		},
		"still listed": {
			change: drops("10.0.0.9:7946"), listed: listing{isMember: map[string]bool{"x": true}}, want: retry + "\n",
		},
		"together with a listed member": {
			change: func(s scenario) { s.dies("y", 100, 0, "a", "b") },
			listed: listing{isMember: map[string]bool{"y": true}},
			want: "For y, " + retry + " This command does not query x, because it is no longer in the member list. " +
				"To check whether it is down or isolated, run doctor with the addresses of a live member " + withoutAddr,
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScenario("a", "b")
			s.dies("x", 100, 0, "a", "b")
			test.change(s)
			survey := s.survey()
			survey.listed = test.listed
			var out strings.Builder
			survey.Explain(nil, time.Time{}).WriteText(&out, Invocation{Target: "seed", AccessFlags: "-label shop "})
			require.True(t, strings.HasSuffix(out.String(), test.want), out.String())
		})
	}
}
