package memberlist

// This file tests how a node tells its own cluster from another one that reuses names and addresses.

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNodeIsNamedAfterAddress(t *testing.T) {
	for _, test := range []struct {
		ip           net.IP
		derived, not []string
	}{
		{
			ip: net.ParseIP("10.0.0.5"),
			derived: []string{
				"10.0.0.5", "10.0.0.5:7946", "10_0_0_5_17946", "[::ffff:10.0.0.5]:7946", "tcp://10.0.0.5:80",
				"ip-10-0-0-5", "ip-10-0-0-5.ec2.internal", "ip-10-0-0-5.us-west-2.compute.internal",
				"10-0-0-5.shop.pod.cluster.local", "cache@10.0.0.5", "node10.0.0.5", "IP-0A000005",
				"ip-010-000-000-005", "5.0.0.10.pods.example",
			},
			not: []string{
				"", "web-5", "db1:7946", "10.0.0.6", "10.0.0.50", "110.0.0.5", "ip-10-0-0-5-9f86d081",
				"10.0.0.5:7946-1798703533", "6BA7B810-9DAD-11D1-80B4-00C04FD430C8@10.0.0.5",
			},
		},
		{ip: net.IP{10, 0, 0, 5}, derived: []string{"10.0.0.5:7946", "ip-0a000005"}},
		{
			ip: net.ParseIP("fd00::a:5"),
			derived: []string{
				"fd00::a:5", "[fd00::a:5]:7946", "[FD00::A:5%eth0]:7946", "fd00--a-5.shop.pod.cluster.local",
				"fd00-0000-0000-0000-0000-0000-000a-0005", "fd0000000000000000000000000a0005",
			},
			not: []string{"fd00::a:50", "[fd00::a:5]:7946/9f86d081"},
		},
		{ip: net.IP("pipe:1"), not: []string{"", "web", "invalid IP"}},
	} {
		for _, name := range test.derived {
			require.True(t, (&Node{Name: name, Addr: test.ip}).isNamedAfterAddress(), name)
		}
		for _, name := range test.not {
			require.False(t, (&Node{Name: name, Addr: test.ip}).isNamedAfterAddress(), name)
		}
	}
}
