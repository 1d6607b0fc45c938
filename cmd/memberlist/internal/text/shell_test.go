package text

// This file tests quoting against a real shell.

import (
	"os"
	"os/exec"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
)

// A shell parses a quoted name as one word, whatever the name contains.
func TestAdviceQuotesNamesForShell(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows does not have a native Bash")
	}
	bash, err := exec.LookPath("bash")
	if err != nil && os.Getenv("MEMBERLIST_TEST_NO_SKIP") != "1" {
		t.Skipf("the test needs Bash: %v", err)
	}
	require.NoError(t, err)
	for _, name := range []string{
		"web-1", "Anna's Mac", "dep 1", "node $HOME", "a;b", "`id`", `back\slash`, `"`, "",
		"tab\there'", "\x1b[2J\xff\\", "[::1]:7946", "*", "~", "ü", "a\u202eb'!c",
	} {
		word := Quote(name)
		require.Equal(t, word, Printable(word))
		out, err := exec.CommandContext(t.Context(), bash, "-c", "printf '%s|' "+word).Output()
		require.NoError(t, err, word)
		require.Equal(t, name+"|", string(out), word)
	}
	require.Equal(t, "-- '-x y'", QuoteArguments("-x y"))
}
