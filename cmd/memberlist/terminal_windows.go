package main

// This file prepares a Windows console for escape sequences.

import (
	"os"

	"golang.org/x/sys/windows"
)

// enableEscapes makes a terminal interpret escape sequences, and reports whether it now does. A
// console prints them as text by default, and a legacy console rejects the mode. The mode stays set
// after the command, because another process that shares the console may rely on it by then.
func enableEscapes(terminal *os.File) bool {
	const needed = windows.ENABLE_PROCESSED_OUTPUT | windows.ENABLE_VIRTUAL_TERMINAL_PROCESSING
	console := windows.Handle(terminal.Fd())
	var mode uint32
	if windows.GetConsoleMode(console, &mode) != nil {
		return false
	}
	return mode&needed == needed || windows.SetConsoleMode(console, mode|needed) == nil
}
