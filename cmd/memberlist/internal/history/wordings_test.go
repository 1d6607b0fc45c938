package history

// This file tests the order of the advice.

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

func TestWhyAdviceBeginsWithLikeliestCause(t *testing.T) {
	for key, step := range map[wordingKey]string{
		{kindFrozen, variantHung}:         "hung or stopped",
		{kindUDPBlocked, variantNone}:     "firewalls",
		{kindTCPBlocked, variantNone}:     "firewalls",
		{kindOneWay, variantNone}:         "firewall",
		{kindUnknown, variantUnreachable}: "its host is running",
	} {
		first, _, _ := strings.Cut(text.Inflect(wordings[key].advice, []string{"x"}), ". ")
		require.Contains(t, first, step)
		require.NotRegexp(t, "loss|lost|load", first)
	}
}
