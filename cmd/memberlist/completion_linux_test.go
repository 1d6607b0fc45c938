package main

// This file tests the completion script by typing into interactive shells on a pseudoterminal.

import (
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// typeIntoShell runs an interactive shell in dir, types the lines and then exit, and returns what
// the terminal has shown. The test binary is in the shell's PATH as memberlist.
func typeIntoShell(t *testing.T, shell []string, dir string, lines ...string) string {
	t.Helper()
	screen, terminal := openPseudoterminal(t)

	self, err := os.Executable()
	require.NoError(t, err)
	home := t.TempDir()
	require.NoError(t, os.Symlink(self, filepath.Join(home, "memberlist")))

	ctx, cancel := context.WithTimeout(t.Context(), generousTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, shell[0], shell[1:]...)
	cmd.Dir = dir
	cmd.Env = append(cliCommand(ctx).Env, "HOME="+home, "ZDOTDIR="+home, "HISTFILE=", "INPUTRC=/dev/null",
		"PATH="+home+":"+os.Getenv("PATH"), "TERM=xterm")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = terminal, terminal, terminal
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	require.NoError(t, cmd.Start())
	require.NoError(t, terminal.Close())

	_, err = screen.WriteString(strings.Join(lines, "\n") + "\nexit\n")
	require.NoError(t, err)
	shown, _ := io.ReadAll(screen) // fails once the shell has exited
	require.NoError(t, cmd.Wait(), "%s", shown)
	return string(shown)
}

// Tab completes commands, flags and transports, descends into a directory, and quotes a file's
// name. A shell that is not installed is skipped even if MEMBERLIST_TEST_NO_SKIP is 1, but the
// nightly part "shells" then fails.
func TestCompletionInEachShell(t *testing.T) {
	t.Parallel()
	for _, shell := range [][]string{{"bash", "--norc", "-i"}, {"zsh", "-f", "-i"}} {
		t.Run(shell[0], func(t *testing.T) {
			t.Parallel()
			if _, err := exec.LookPath(shell[0]); err != nil {
				t.Skip(err)
			}
			dir := t.TempDir()
			require.NoError(t, os.Mkdir(filepath.Join(dir, "certs"), 0o700))
			for _, name := range []string{"certs/ca.pem", "old [ca]'s.pem"} {
				require.NoError(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
			}
			shown := typeIntoShell(t, shell, dir,
				// Otherwise zsh asks a question if others can write to its directories, and saves a
				// cache.
				`compaudit() { :; }; compdump() { :; }`,
				`eval "$(memberlist completion `+shell[0]+`)"`,
				`record() { printf '<%s>' "$@" >>arguments; echo >>arguments; }`,
				`memberlist() { if [ "$1" = help ]; then command memberlist "$@"; else record "$@"; fi; }`,
				"memberlist doc\t-tls-an\t-transport d\tnode",
				"memberlist doctor -tls-ca cer\tca\tnode",
				"memberlist doctor -tls-ca old\tnode",
			)
			got, err := os.ReadFile(filepath.Join(dir, "arguments"))
			require.NoError(t, err, shown)
			require.Equal(t, "<doctor><-tls-any-name><-transport><dskit><node>\n"+
				"<doctor><-tls-ca><certs/ca.pem><node>\n"+
				"<doctor><-tls-ca><old [ca]'s.pem><node>\n", string(got), shown)
		})
	}
}
