package text

// This file writes tables and JSON.

import (
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"
	"unicode/utf16"
)

// JSONVersion is the value of the field "version" in all JSON output. Later releases may add fields
// without changing it.
const JSONVersion = 1

// WriteJSON writes a value as indented JSON.
func WriteJSON[T any](w io.Writer, value T) error {
	encoded, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return err
	}
	return writeEscaped(w, encoded)
}

// WriteJSONLine writes a value as JSON on one line.
func WriteJSONLine[T any](w io.Writer, value T) error {
	encoded, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return writeEscaped(w, encoded)
}

// writeEscaped writes JSON and a newline. It escapes every character that a terminal might
// interpret, whereas package json escapes only the ASCII ones.
func writeEscaped(w io.Writer, encoded []byte) error {
	var out strings.Builder
	for _, r := range string(encoded) {
		if r == '\n' || strconv.IsGraphic(r) {
			out.WriteRune(r)
			continue
		}
		for _, unit := range utf16.Encode([]rune{r}) {
			fmt.Fprintf(&out, `\u%04x`, unit)
		}
	}
	_, err := fmt.Fprintln(w, out.String())
	return err
}

// WriteTable writes rows in aligned columns. The cells must already be printable.
func WriteTable(w io.Writer, rows [][]string) error {
	table := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	for _, row := range rows {
		fmt.Fprintln(table, strings.Join(row, "\t"))
	}
	return table.Flush()
}
