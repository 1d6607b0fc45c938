package main

// This file tests output to Windows devices: a console and NUL.

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/windows"
)

// newScreenBuffer returns a console screen buffer that is not displayed, in the default mode of the
// classic console.
func newScreenBuffer(t *testing.T) *os.File {
	const textModeBuffer = 1
	kernel32 := windows.NewLazySystemDLL("kernel32.dll")
	_, _, _ = kernel32.NewProc("AllocConsole").Call() // fails if the process already has a console
	handle, _, err := kernel32.NewProc("CreateConsoleScreenBuffer").Call(
		windows.GENERIC_READ|windows.GENERIC_WRITE, 0, 0, textModeBuffer, 0)
	if windows.Handle(handle) == windows.InvalidHandle {
		skipIfUnavailable(t, "a console", err)
	}
	screen := os.NewFile(handle, "console")
	t.Cleanup(func() { _ = screen.Close() })
	const classicMode = windows.ENABLE_PROCESSED_OUTPUT | windows.ENABLE_WRAP_AT_EOL_OUTPUT
	require.NoError(t, windows.SetConsoleMode(windows.Handle(handle), classicMode))
	return screen
}

func TestConsoleInterpretsColors(t *testing.T) {
	t.Setenv("TERM", "")
	t.Setenv("NO_COLOR", "")
	screen := newScreenBuffer(t)
	c := &command{out: &errWriter{Writer: screen}}
	require.Equal(t, "\x1b[32malive\x1b[0m", c.colorize("alive"))
	var mode uint32
	require.NoError(t, windows.GetConsoleMode(windows.Handle(screen.Fd()), &mode))
	require.NotZero(t, mode&windows.ENABLE_VIRTUAL_TERMINAL_PROCESSING)
	require.NotZero(t, mode&windows.ENABLE_WRAP_AT_EOL_OUTPUT, "the other modes must stay")
}

// NUL is a character device like a console, but escape sequences cannot be enabled on it.
func TestConsoleWithoutEscapesGetsPlainText(t *testing.T) {
	t.Setenv("TERM", "")
	t.Setenv("NO_COLOR", "")
	device, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	require.NoError(t, err)
	defer device.Close()
	c := &command{out: &errWriter{Writer: device}}
	require.True(t, c.onTerminal())
	require.False(t, c.canUseEscapes())
	require.Equal(t, "alive", c.colorize("alive"))
}
