package memberlist

import (
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Names, addresses and errors come from other machines, with any length and content. The functions here make them fit
// to be shown.

// maxLogText is the maximum length of each text in a log line and of each attribute, in bytes.
const maxLogText = 512

// errorText returns the text of an error as one line, and cuts it. fmt handles a panic in Error.
func errorText(err error) string {
	text := shortened(fmt.Sprint(err))
	if !strings.Contains(text, "\n") {
		return text
	}
	return strings.Join(strings.Fields(text), " ")
}

// shortened cuts a text that is longer than maxLogText, and appends its original length.
func shortened(text string) string {
	if len(text) <= maxLogText {
		return text
	}
	end := maxLogText
	for end > maxLogText-utf8.UTFMax && !utf8.RuneStart(text[end]) {
		end--
	}
	return fmt.Sprintf("%s… (%d bytes)", text[:end], len(text))
}

// escaped escapes characters that are not printable in the way of Go. This matters most for line ends, so that nobody
// can forge lines. If the result would be much longer than limit, it ends with an ellipsis. Printable text of any
// script does not change.
func escaped(text string, limit int) string {
	if len(text) <= limit && printable(text) {
		return text
	}
	out := make([]byte, 0, min(2*len(text), limit+16))
	for len(text) > 0 {
		if len(out) >= limit {
			return string(out) + "…"
		}
		_, size := utf8.DecodeRuneInString(text)
		part := text[:size]
		if !printable(part) {
			part = strings.Trim(strconv.Quote(part), `"`)
		}
		out = append(out, part...)
		text = text[size:]
	}
	return string(out)
}

func printable(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, func(r rune) bool { return !strconv.IsPrint(r) })
}

// shown returns a text from another node in a form that is safe to show. It escapes characters that are not printable,
// since these could make the text look like something else, and cuts long texts.
func shown(text string) string { return escaped(text, 1024) }
