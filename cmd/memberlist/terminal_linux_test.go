package main

// This file tests output to Linux devices: a pseudoterminal and /dev/full.

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/memberlist/memberlist"
)

// openPseudoterminal returns both ends of a new pseudoterminal: the screen shows what a program
// writes to the terminal.
func openPseudoterminal(t *testing.T) (screen, terminal *os.File) {
	t.Helper()
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	skipIfUnavailable(t, "a pseudoterminal", err)
	t.Cleanup(func() { screen.Close() })
	require.NoError(t, unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(screen.Fd()), unix.TIOCGPTN)
	require.NoError(t, err)
	terminal, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	require.NoError(t, err)
	t.Cleanup(func() { terminal.Close() })
	return screen, terminal
}

// On a terminal, watch repeatedly redraws a colored table. TestAgentAndWatch covers the line output
// that it uses otherwise. The table and the count omit a claimant.
func TestWatchOnATerminal(t *testing.T) {
	t.Parallel()
	screen, terminal := openPseudoterminal(t)

	patient := func(cfg *memberlist.Config) { cfg.ProbeTimeout, cfg.PushPullInterval = generousTimeout, time.Hour }
	a := startNode(t, "a", patient)
	join(t, startNode(t, "x", patient), a)
	join(t, startNode(t, "x", patient), a)
	await(t, func() bool {
		found, err := memberlist.Peek(t.Context(), addrOf(a), memberlist.PeekOptions{})
		return err == nil && len(found.Nodes) == 3
	})

	watch := cliCommand(t.Context(), "watch", "-interval", "50ms", addrOf(a))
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
	frame := strings.Split(shown.String(), "\x1b[H\x1b[2J")[1]
	require.Contains(t, frame, " 2 nodes ")
	require.Equal(t, 1, strings.Count(frame, "\nx "), frame)
	require.Contains(t, frame, "used the name x")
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
