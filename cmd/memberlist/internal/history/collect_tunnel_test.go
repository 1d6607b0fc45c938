package history

// This file tests how the owner of a journal is found.

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// In a full journal, the first join may be a peer's.
func TestJournalOwner(t *testing.T) {
	o := &observer{}
	for node := range 300 {
		o.entries = append(o.entries, journalEntry{about: fmt.Sprintf("n%02d", node), from: memberlist.StateDead, to: memberlist.StateAlive})
	}
	require.Equal(t, "n00", (&observer{entries: o.entries[:3]}).journalOwner())
	require.Empty(t, o.journalOwner())
	o.entries = append(o.entries, journalEntry{about: "n01", source: "n07", reason: memberlist.ReasonSilent})
	require.Equal(t, "n07", o.journalOwner())
}
