package main

// This file formats output for terminals, pipes and JSON consumers.

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"text/tabwriter"
	"unicode/utf16"
	"unicode/utf8"
)

// jsonVersion is the version of all JSON output. Later versions may add fields.
const jsonVersion = 1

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

// printable escapes the characters that a terminal might interpret as commands.
func printable(s string) string {
	var out strings.Builder
	for len(s) > 0 {
		r, size := utf8.DecodeRuneInString(s)
		if part := s[:size]; strconv.IsGraphic(r) && (r != utf8.RuneError || size > 1) {
			out.WriteString(part)
		} else {
			out.WriteString(strings.Trim(strconv.Quote(part), `"`))
		}
		s = s[size:]
	}
	return out.String()
}

// count returns a number followed by the singular or plural of a noun.
func count(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// printJSON prints a value as JSON, on one line if indent is empty. It escapes every character that
// a terminal might interpret, whereas package json escapes only the ASCII ones.
func (c *command) printJSON(value any, indent string) error {
	text, err := json.MarshalIndent(value, "", indent)
	if indent == "" {
		text, err = json.Marshal(value)
	}
	if err != nil {
		return err
	}
	var out strings.Builder
	for _, r := range string(text) {
		if r == '\n' || strconv.IsGraphic(r) {
			out.WriteRune(r)
			continue
		}
		for _, unit := range utf16.Encode([]rune{r}) {
			fmt.Fprintf(&out, `\u%04x`, unit)
		}
	}
	_, err = fmt.Fprintln(c.out, out.String())
	return err
}

// onTerminal reports whether standard output is a terminal.
func (c *command) onTerminal() bool { return isTerminal(c.out) }

// progress prints a progress message if standard error is a terminal.
func (c *command) progress(format string, args ...any) {
	if isTerminal(c.errOut) {
		fmt.Fprintf(c.errOut, format+"\n", args...)
	}
}

func isTerminal(out io.Writer) bool {
	if o, ok := out.(*errWriter); ok {
		out = o.Writer
	}
	file, ok := out.(*os.File)
	if !ok || os.Getenv("TERM") == "dumb" {
		return false
	}
	info, err := file.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

// colors maps states to terminal escape sequences. All sequences have the same length, so that
// columns stay aligned.
var colors = map[string]string{"STATE": "\x1b[39m", "alive": "\x1b[32m", "suspect": "\x1b[33m", "dead": "\x1b[31m", "left": "\x1b[90m"}

// colorize returns a state in its color if the output is a terminal that should show colors.
func (c *command) colorize(state string) string {
	color, ok := colors[state]
	if !ok || !c.onTerminal() || os.Getenv("NO_COLOR") != "" {
		return state
	}
	return color + state + "\x1b[0m"
}

// table prints rows in aligned columns.
func (c *command) table(header string, rows [][]string) error {
	table := tabwriter.NewWriter(c.out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(table, header)
	for _, row := range rows {
		fmt.Fprintln(table, strings.Join(row, "\t"))
	}
	return table.Flush()
}
