//go:build linux

package kernel

// This file tests the conclusion that the report draws from the results.

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGoalsAreNotMetIfFaultCannotBeInjected(t *testing.T) {
	const success = "meets the goals"
	outcome := &Outcome{}
	result := Result{
		Schedule: &Schedule{Title: "Packet loss"},
		outcomes: map[variant]*Outcome{plainVariant: {}, ourVariant: outcome},
	}
	require.Empty(t, result.MissedGoals())
	require.Contains(t, Page(Options{}, []Result{result}), success)

	outcome.Err = UnsupportedError{errors.New("nft: not supported")}
	require.Equal(t, []string{"this machine cannot inject the fault: nft: not supported"}, result.MissedGoals())
	require.NotContains(t, Page(Options{}, []Result{result}), success)
}
