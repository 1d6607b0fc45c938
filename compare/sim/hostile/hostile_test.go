package hostile

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	ourlib "github.com/memberlist/memberlist/compare/internal/node/ours"
	theirlib "github.com/memberlist/memberlist/compare/internal/node/theirs"
)

// With small inputs, this library stays within its documented limits. v0.7.0 exceeds them with the
// same input, unless the case is marked harmless.
func TestLimitsHoldUnderHostileInput(t *testing.T) {
	for _, c := range Cases() {
		// A ratio of CPU times depends on the machine's load.
		if c.Slow || c.Unit == Times {
			continue
		}
		t.Run(c.Name, func(t *testing.T) {
			ours := c.Run(t, ourlib.Library{}, true)
			t.Logf("this library: %d bytes in: %s, %s", ours.In, c.cell(ours), formatCPU(ours.CPU))
			require.NoError(t, c.Check(ours))
			theirs := c.Run(t, theirlib.Library{}, true)
			t.Logf("v0.7.0: %d bytes in: %s, %s", theirs.In, c.cell(theirs), formatCPU(theirs.CPU))
			if !c.harmless {
				require.Error(t, c.Check(theirs))
			}
		})
	}
}

func TestCheckRejectsExcessiveStoppedAndFailedOutcomes(t *testing.T) {
	c := &Case{Name: "x", Limit: 10}
	require.NoError(t, c.Check(Outcome{Amount: 10}))
	require.Error(t, c.Check(Outcome{Amount: 11}))
	require.Error(t, c.Check(Outcome{Amount: 1, Stopped: true}))
	require.Error(t, c.Check(Outcome{Amount: 1, Failed: true}))
}

func TestMedianSelectsMiddleOutcome(t *testing.T) {
	m := Median([]Outcome{{Amount: 3, CPU: 1}, {Amount: 1, CPU: 2}, {Amount: 2, CPU: 3, Note: "middle"}})
	require.Equal(t, Outcome{Amount: 2, CPU: 2, Note: "middle"}, m)
}

// The report has a row and an explanation for each case.
func TestDocumentListsEveryCase(t *testing.T) {
	results := make([]Result, len(Cases()))
	for i, c := range Cases() {
		results[i] = Result{Case: c}
	}
	kept, err := os.ReadFile("../../results/hostile.txt")
	require.NoError(t, err)
	for _, c := range Cases() {
		for _, text := range []string{Page(results), string(kept)} {
			require.Contains(t, text, "| "+c.Title+" |")
			require.Contains(t, text, c.Why+"\n*Limit:* "+c.Bound)
		}
	}
}
