package test

// This file tests what a node logs about membership changes.

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// The log names the nodes that joined, left or died, and combines several changes in one line.
func TestLogReportsMembershipChanges(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		lines := new(logRecorder)
		nodes := c.growSettled(5)
		first := c.start("n0", func(cfg *memberlist.Config) { cfg.LogOutput = lines })
		join(t, first, nodes[0])
		time.Sleep(3 * time.Second)
		require.NoError(t, nodes[4].Leave(time.Second))
		time.Sleep(3 * time.Second)
		require.NoError(t, nodes[3].Shutdown())
		time.Sleep(time.Minute)
		for _, node := range nodes[:3] {
			require.NoError(t, node.Leave(time.Second))
		}
		time.Sleep(3 * time.Second)
		logged := append(lines.containing("[INFO] memberlist: ", " members; "),
			lines.containing("[INFO] memberlist: ", " member; ")...)
		require.Equal(t, []string{
			"[INFO] memberlist: 6 members; joined: n1, n2, n3, n4 and n5",
			"[INFO] memberlist: 5 members; left: n5",
			"[INFO] memberlist: 4 members; died: n4",
			"[INFO] memberlist: 1 member; left: n1, n2 and n3",
		}, logged)
	})
}

// When many members join or die at the same time, the log has only a few lines about them.
func TestLogSummarizesMassChanges(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		lines := new(logRecorder)
		nodes := c.growSettled(40)
		first := c.start("n0", func(cfg *memberlist.Config) { cfg.LogOutput = lines })
		join(t, first, nodes[0])
		time.Sleep(time.Minute)
		require.Equal(t, []string{"[INFO] memberlist: 41 members; joined: n1, n10, n11, n12, n13 and 35 others"},
			lines.containing("[INFO]"))
		for _, m := range nodes[20:] {
			require.NoError(t, m.Shutdown())
		}
		time.Sleep(5 * time.Minute)
		require.Equal(t, 21, first.NumMembers())
		require.LessOrEqual(t, len(lines.containing("[INFO]")), 15)
	})
}

func TestLogReportsUnreachableSeedsOnce(t *testing.T) {
	runCluster(t, func(t *testing.T, c *cluster) {
		lines := new(logRecorder)
		c.start("a", func(cfg *memberlist.Config) { cfg.LogOutput, cfg.Seeds = lines, []string{"127.0.0.1:99"} })
		time.Sleep(10 * time.Minute)
		require.Len(t, lines.containing("[INFO]", "Alone: none of the seeds answers"), 1)
	})
}
