package doctor

// This file tests the findings about a name at several addresses.

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// If two nodes share a name, doctor advises renaming the one that fewer members list.
func TestDoctorPicksNodeToRename(t *testing.T) {
	names := newNodeIndex()
	list := func(name string, port, twin uint16) *checkedNode {
		return &checkedNode{
			name: name, addr: fmt.Sprint("10.0.0.1:", port),
			node: listed(name, port, memberlist.StateAlive),
			list: names.addList([]memberlist.NodeState{listed("x", twin, memberlist.StateAlive)}),
		}
	}
	checked := []*checkedNode{list("a", 1, 8), list("b", 2, 8), list("x", 8, 8), list("x", 9, 9)}
	require.Contains(t, findNameConflicts("x", checked)[0].Advice, "Change Config.Name on the node at 10.0.0.1:9")
	reversed := []*checkedNode{checked[0], checked[1], checked[3], checked[2]}
	require.Contains(t, findNameConflicts("x", reversed)[0].Advice, "Change Config.Name on the node at 10.0.0.1:9")
	require.Equal(t, "Give each node a unique Config.Name.", findNameConflicts("x", checked[2:])[0].Advice)
}

func TestDoctorNamesOnlySettingsThatAreNeeded(t *testing.T) {
	for _, test := range []struct{ advertised, actual, want string }{
		{"10.0.0.1:7946", "10.0.0.2:7946", "Config.AdvertiseAddr to 10.0.0.2"},
		{"10.0.0.1:7946", "10.0.0.1:7100", "Config.AdvertiseAddr to 10.0.0.1 and Config.AdvertisePort to 7100"},
		{"10.0.0.1:7100", "10.0.0.1:7946", "Config.AdvertiseAddr to 10.0.0.1 and Config.AdvertisePort to 7946"},
		{"10.0.0.1:7100", "10.0.0.2:7100", "Config.AdvertiseAddr to 10.0.0.2 and Config.AdvertisePort to 7100"},
	} {
		require.Equal(t, test.want, advertiseSettings(test.advertised, test.actual))
	}
}

// An ack at an argument's address does not show anything about the member with that name.
func TestDoctorDoesNotCreditMemberWithAckFromArgument(t *testing.T) {
	dead := listed("b", 2, memberlist.StateDead)
	member := &checkedNode{name: dead.Name, addr: dead.Address(), node: dead, noAck: true, err: memberlist.ErrTimeout}
	argument := &checkedNode{name: "b", addr: "10.0.0.9:7946", err: memberlist.ErrTimeout}
	require.False(t, diagnosisOf([]*checkedNode{member, argument}, plain).hasMoved(member))

	lister := &checkedNode{name: "a", addr: "10.0.0.1:1", list: newNodeIndex().addList([]memberlist.NodeState{dead})}
	require.Equal(t, lister.addr, (&passResult{nodes: []*checkedNode{lister, argument}}).findListerOfDead())
}
