package main

// This file tests output to Linux devices: a pseudoterminal and /dev/full.

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// On a terminal, watch repeatedly redraws a colored table. TestAgentAndWatch covers the line output
// that it uses otherwise.
func TestWatchOnATerminal(t *testing.T) {
	t.Parallel()
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	skipIfUnavailable(t, "a pseudoterminal", err)
	defer screen.Close()
	require.NoError(t, unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(screen.Fd()), unix.TIOCGPTN)
	require.NoError(t, err)
	terminal, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	require.NoError(t, err)
	defer terminal.Close()

	watch := cliCommand(t.Context(), "watch", "-interval", "50ms", startNode(t, "a").LocalNode().Address())
	watch.Env = append(watch.Env, "TERM=xterm", "NO_COLOR=")
	watch.Stdout = terminal
	require.NoError(t, watch.Start())
	var shown strings.Builder
	buf := make([]byte, 4096)
	for strings.Count(shown.String(), "\x1b[H\x1b[2J") < 3 {
		n, err := screen.Read(buf)
		require.NoError(t, err)
		shown.Write(buf[:n])
	}
	require.Contains(t, shown.String(), "\x1b[32malive\x1b[0m")
	interrupt(t, watch)
}

// A failed write to standard output, as on a full disk, is an error.
func TestOutputErrorFailsCommand(t *testing.T) {
	t.Parallel()
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	skipIfUnavailable(t, "/dev/full", err)
	defer full.Close()
	addr := startNode(t, "a").LocalNode().Address()
	for _, command := range []string{"doctor", "peek", "ping", "help"} {
		run := cliCommand(t.Context(), command, addr)
		if command == "help" {
			run = cliCommand(t.Context(), "help", "peek")
		}
		run.Stdout = full
		_ = run.Run()
		require.Equal(t, exitError, run.ProcessState.ExitCode(), command)
	}
}
