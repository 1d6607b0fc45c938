package memberlist

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A lost node that has only members that are new here belongs to this cluster, if that has a label: a partition has lasted
// long.
func TestLabelTellsThatALostNodeIsStillInTheCluster(t *testing.T) {
	for _, label := range []string{"", "mine"} {
		bubble(t, func(t *testing.T) {
			c := newMesh(t)
			labelled := func(cfg *Config) { cfg.Label = label }
			a, b := c.node("a", labelled), c.node("b", labelled)
			joinNode(t, c.node("a2", labelled), a)
			joinNode(t, c.node("b2", labelled), b)
			a.exchanges.welcomeBack(b.LocalNode())
			time.Sleep(10 * time.Second)
			require.Equal(t, label != "", whole(c.nodes))
		})
	}
}
