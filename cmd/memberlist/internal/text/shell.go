package text

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// This file quotes words for the commands that a report suggests, so that they can be pasted into a
// shell.

// shellSafe matches words that need no quoting.
var shellSafe = regexp.MustCompile(`^[A-Za-z0-9_@%+:,./-]+$`)

// Quote quotes words for a shell, using only printable characters, and joins them with spaces.
func Quote(words ...string) string {
	out := make([]string, len(words))
	for i, word := range words {
		switch {
		case shellSafe.MatchString(word):
			out[i] = word
		case Printable(word) == word:
			out[i] = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		default:
			out[i] = "$'" + escapeBytes(word) + "'"
		}
	}
	return strings.Join(out, " ")
}

// QuoteArguments quotes words as the last arguments of a suggested command, so that none of them is
// taken for a flag.
func QuoteArguments(words ...string) string {
	if slices.ContainsFunc(words, func(word string) bool { return strings.HasPrefix(word, "-") }) {
		return "-- " + Quote(words...)
	}
	return Quote(words...)
}

// escapeBytes escapes a word for the $'...' syntax of bash and zsh. Unlike Unicode escapes, escapes
// of single bytes do not depend on the shell's locale.
func escapeBytes(word string) string {
	var out []byte
	for _, c := range []byte(word) {
		if c < ' ' || c > '~' || c == '\'' || c == '\\' {
			out = fmt.Appendf(out, `\x%02x`, c)
		} else {
			out = append(out, c)
		}
	}
	return string(out)
}
