package memberlist

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// zoned are candidates whose metadata is their zone.
func zoned(zone string, names ...string) []*NodeState {
	list := make([]*NodeState, len(names))
	for i, name := range names {
		list[i] = &NodeState{Node: Node{Name: name, Meta: []byte(zone)}}
	}
	return list
}

func zoneInMeta(n *Node) string { return string(n.Meta) }

// bridgeNames are the first n names that are, or are not, bridges by their hash.
func bridgeNames(prefix string, n int, bridges bool) []string {
	var list []string
	for i := 0; len(list) < n; i++ {
		if name := fmt.Sprint(prefix, i); (hashName(name)%4 == 0) == bridges {
			list = append(list, name)
		}
	}
	return list
}

// zoneOfTest has four plain nodes and two bridges.
func zoneOfTest(zone string) (bridges, plain, all []*NodeState) {
	bridges = zoned(zone, bridgeNames(zone, 2, true)...)
	plain = zoned(zone, bridgeNames(zone, 4, false)...)
	return bridges, plain, append(append([]*NodeState{}, bridges...), plain...)
}

func TestNodeThatIsNoBridgeStaysInItsZone(t *testing.T) {
	_, plain, east := zoneOfTest("east")
	_, _, west := zoneOfTest("west")
	z := &ZoneSelection{Name: plain[0].Name, Zone: zoneInMeta, LocalZone: "east"}
	selected, preferred := z.SelectNodes(append(east[:len(east):len(east)], west...))
	require.Equal(t, east, selected)
	require.Nil(t, preferred)
}

func TestBridgeContactsTheLivingBridgesOfOtherZonesInTurn(t *testing.T) {
	bridges, _, east := zoneOfTest("east")
	westBridges, _, west := zoneOfTest("west")
	northBridges, _, north := zoneOfTest("north")
	northBridges = append(northBridges, zoned("north", bridgeNames("north", 3, true)[2])...)
	northBridges[0].State = StateSuspect
	z := &ZoneSelection{Name: bridges[0].Name, Zone: zoneInMeta, LocalZone: "east"}
	candidates := append(append(east[:len(east):len(east)], west...), append(north, northBridges[2])...)
	met := map[*NodeState]bool{}
	for range 4 {
		selected, preferred := z.SelectNodes(candidates)
		require.Equal(t, east, selected)
		met[preferred] = true
	}
	require.Equal(t, map[*NodeState]bool{westBridges[0]: true, westBridges[1]: true, northBridges[1]: true, northBridges[2]: true}, met)
}

// Without a name a node cannot tell whether the others take it for a bridge. Create knows the name.
func TestZoneSelectionWithoutANameReachesOtherZones(t *testing.T) {
	_, _, east := zoneOfTest("east")
	_, _, west := zoneOfTest("west")
	z := &ZoneSelection{Zone: zoneInMeta, LocalZone: "east"}
	_, preferred := z.SelectNodes(append(east[:len(east):len(east)], west...))
	require.NotNil(t, preferred)
	cfg := loopback("a")
	cfg.NodeSelection = z
	createOnLoopback(t, cfg)
	require.Equal(t, "a", z.Name)
}

func TestZoneWithoutTwoLivingBridgesHasOnlyBridges(t *testing.T) {
	bridges, plain, east := zoneOfTest("east")
	_, _, west := zoneOfTest("west")
	bridges[1].State = StateDead
	z := &ZoneSelection{Name: plain[0].Name, Zone: zoneInMeta, LocalZone: "east"}
	_, preferred := z.SelectNodes(append(east[:len(east):len(east)], west...))
	require.NotNil(t, preferred)
	require.Equal(t, "west", string(preferred.Meta))
}

func TestNodesWithoutAZoneAreContactedByAll(t *testing.T) {
	_, plain, east := zoneOfTest("east")
	none := zoned("", "nowhere")
	z := &ZoneSelection{Name: plain[0].Name, Zone: zoneInMeta, LocalZone: "east"}
	selected, _ := z.SelectNodes(append(east[:len(east):len(east)], none...))
	require.Contains(t, selected, none[0])

	z = &ZoneSelection{Name: "nowhere", Zone: zoneInMeta}
	selected, preferred := z.SelectNodes(east)
	require.Equal(t, east, selected)
	require.Nil(t, preferred)
}

// A program can wrap a ZoneSelection, so that nobody tells it the name of its node.
func TestNodeWithoutAKnownNameIsABridge(t *testing.T) {
	_, _, east := zoneOfTest("east")
	_, _, west := zoneOfTest("west")
	_, preferred := (&ZoneSelection{Zone: zoneInMeta, LocalZone: "east"}).SelectNodes(append(east, west...))
	require.NotNil(t, preferred)
}

// LocalZone can be misspelt, or have the line end of a file.
func TestNodeThatKnowsNobodyInItsZoneContactsAll(t *testing.T) {
	candidates := []*NodeState{{Node: Node{Name: "a", Meta: []byte("east")}}, {Node: Node{Name: "b", Meta: []byte("west")}}}
	for _, z := range []*ZoneSelection{{Name: "c", Zone: zoneInMeta, LocalZone: "east\n"}, nil} {
		selected, _ := z.SelectNodes(candidates)
		require.Equal(t, candidates, selected)
	}
}
