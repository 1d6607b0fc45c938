package node

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestApplySetsExportedFields(t *testing.T) {
	config := struct {
		Every  time.Duration
		hidden bool
	}{}
	require.NoError(t, Apply(&config, []string{"Every=3s"}))
	require.Equal(t, 3*time.Second, config.Every)
	require.ErrorContains(t, Apply(&config, []string{"Nothing=1"}), "no field Nothing")
	require.ErrorContains(t, Apply(&config, []string{"hidden=true"}), "no field hidden")
}
