package report

import (
	"flag"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOutVarRequiresCleanPushedCommit(t *testing.T) {
	t.Chdir(t.TempDir())
	git := func(args ...string) {
		t.Helper()
		out, err := exec.Command("git", append([]string{"-c", "user.name=x", "-c", "user.email=x"}, args...)...).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	var out string
	flag.CommandLine = flag.NewFlagSet("", flag.ContinueOnError)
	flag.CommandLine.SetOutput(t.Output())
	OutVar(&out, "")
	write := func(name string) { require.NoError(t, os.WriteFile(name, nil, 0o666)) }
	into := func(dir string) error { return flag.CommandLine.Parse([]string{"-out", dir}) }

	git("init", "-q", "-b", "main")
	git("commit", "-q", "--allow-empty", "-m", "x")
	require.NoError(t, into("results"))
	require.NoError(t, os.MkdirAll("compare/results", 0o777))
	write("compare/results/x.txt")
	require.NoError(t, into("results"), "other results may have been written before")
	write("x.go")
	require.ErrorContains(t, into("results"), "x.go")
	require.NoError(t, into("elsewhere"))
	require.Equal(t, "elsewhere", out)

	git("add", ".")
	git("commit", "-q", "-m", "x")
	git("remote", "add", "origin", ".")
	require.ErrorContains(t, into("results"), "push")
	git("fetch", "-q", "origin")
	require.NoError(t, into("results"))
}
