// Package text formats the output of the commands. It does not know anything about clusters.
//
// A report takes three steps on its way to the user. Its sentences are built with [Inflect],
// [JoinNames] and [Sentences], and the commands that it suggests with [Quote]. Names and errors come
// from the network, so [Printable] then escapes whatever a terminal might interpret. Finally, the
// result is written as it is, or with [WriteTable] or [WriteJSON].
package text

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// Printable escapes the characters that a terminal might interpret as commands.
func Printable(s string) string {
	var out strings.Builder
	for len(s) > 0 {
		r, size := utf8.DecodeRuneInString(s)
		isInvalid := r == utf8.RuneError && size == 1
		if part := s[:size]; strconv.IsGraphic(r) && !isInvalid {
			out.WriteString(part)
		} else {
			out.WriteString(strings.Trim(strconv.Quote(part), `"`))
		}
		s = s[size:]
	}
	return out.String()
}

// Count returns a number followed by the singular or plural of a noun.
func Count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

var inflection = regexp.MustCompile(`\{([^|}]*)\|([^}]*)\}`)

// Inflect replaces each {singular|plural} in template by the form that suits the number of names.
// The template must not contain any name, because a name can have braces too.
func Inflect(template string, names []string) string {
	if len(names) == 1 {
		return inflection.ReplaceAllString(template, "$1")
	}
	return inflection.ReplaceAllString(template, "$2")
}

// JoinNames formats names as a list in a sentence, showing at most five of them.
func JoinNames(names []string) string {
	const maxShown = 5
	switch n := len(names); {
	case n <= 1:
		return strings.Join(names, "")
	case n > maxShown:
		return fmt.Sprintf("%s and %d others", strings.Join(names[:maxShown-1], ", "), n-maxShown+1)
	}
	return strings.Join(names[:len(names)-1], ", ") + " and " + names[len(names)-1]
}

// Sentences joins the sentences that are not empty.
func Sentences(all ...string) string {
	return strings.Join(slices.DeleteFunc(all, func(sentence string) bool { return sentence == "" }), " ")
}

// AppendSentences appends the sentences that are not empty to a clause, such as the text of an
// error, that lacks its final period.
func AppendSentences(clause string, more ...string) string {
	if rest := Sentences(more...); rest != "" {
		return clause + ". " + rest
	}
	return clause
}

// Duration returns a duration in whole seconds, minutes or hours.
func Duration(d time.Duration) string {
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%d s", int(d.Seconds()+.5))
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min", int(d.Minutes()+.5))
	}
	return fmt.Sprintf("%d h", int(d.Hours()+.5))
}
