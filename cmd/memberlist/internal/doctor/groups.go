package doctor

import (
	"fmt"
	"maps"
	"slices"
)

// This file groups members, so that those with the same problem share a finding.

// group is a set of members that are all related to the same set of other members.
type group struct {
	names []string
	by    []string // the other members, such as their accusers
}

// groups indexes groups by their by field.
type groups map[string]*group

func groupKey(by []string) string { return fmt.Sprintf("%q", by) }

// add adds a member to the group for by, creating that group if necessary.
func (all groups) add(name string, by []string) {
	key := groupKey(by)
	if all[key] == nil {
		all[key] = &group{by: by}
	}
	all[key].names = append(all[key].names, name)
}

// sorted returns the groups in a fixed order.
func (all groups) sorted() (sorted []*group) {
	for _, key := range slices.Sorted(maps.Keys(all)) {
		sorted = append(sorted, all[key])
	}
	return sorted
}

// isMutual reports whether the other members of g are related to its members in the same way.
func (all groups) isMutual(g *group) bool {
	var counterparts []string
	if other := all[groupKey(g.names)]; other != nil {
		counterparts = other.names
	}
	return slices.Equal(counterparts, g.by)
}
