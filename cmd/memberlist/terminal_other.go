//go:build !windows

package main

// This file is the counterpart of terminal_windows.go for the other systems.

import "os"

// enableEscapes reports true, because these terminals interpret escape sequences by default.
func enableEscapes(*os.File) bool { return true }
