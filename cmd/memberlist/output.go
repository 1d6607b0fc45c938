package main

// This file adapts the output to its destination: a terminal, a pipe or a file.

import (
	"fmt"
	"io"
	"os"
)

// errWriter records the first write error, such as a full disk.
type errWriter struct {
	io.Writer
	err error
}

func (o *errWriter) Write(b []byte) (int, error) {
	n, err := o.Writer.Write(b)
	if err != nil && o.err == nil {
		o.err = fmt.Errorf("output is incomplete: %w", err)
	}
	return n, err
}

// onTerminal reports whether standard output is a terminal.
func (c *command) onTerminal() bool { return isTerminal(c.out) }

// canUseEscapes reports whether standard output is a terminal that interprets escape sequences. It
// enables them where that is necessary. Standard error never gets any.
func (c *command) canUseEscapes() bool {
	return c.onTerminal() && enableEscapes(fileOf(c.out))
}

// progress prints a progress message if standard error is a terminal.
func (c *command) progress(message string) {
	if isTerminal(c.errOut) {
		fmt.Fprintln(c.errOut, message)
	}
}

func isTerminal(out io.Writer) bool {
	file := fileOf(out)
	if file == nil || os.Getenv("TERM") == "dumb" {
		return false
	}
	info, err := file.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

// fileOf returns the file to which out writes, or nil.
func fileOf(out io.Writer) *os.File {
	if o, ok := out.(*errWriter); ok {
		out = o.Writer
	}
	file, _ := out.(*os.File)
	return file
}

// colors maps states to terminal escape sequences. All sequences have the same length, so that
// columns stay aligned.
var colors = map[string]string{
	"STATE": "\x1b[39m", "alive": "\x1b[32m", "suspect": "\x1b[33m", "dead": "\x1b[31m", "left": "\x1b[90m",
}

// colorize returns a state in its color if the output is a terminal that should show colors.
func (c *command) colorize(state string) string {
	color, ok := colors[state]
	if !ok || os.Getenv("NO_COLOR") != "" || !c.canUseEscapes() {
		return state
	}
	return color + state + "\x1b[0m"
}
