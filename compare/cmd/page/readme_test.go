package main

// This file tests that the README's figures follow the records.

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadmeGetsAllFiguresFromTheRecords(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile("../../../" + path)
		require.NoError(t, err)
		return string(text)
	}
	page := read("docs/reference/measurements.md")
	applications := read("compare/applications.md")
	const outdated = "| Old | 1 |\n|---|\n\nThey pass as many\ntests (99999) as with v0.7.0.\n\n| Guide | 7 |\n|---|\n"

	readme, err := updateReadme(outdated, page, applications)
	require.NoError(t, err)
	require.Len(t, parseTables(readme)[0].rows, len(headlines))
	require.NotContains(t, readme, "99999")
	require.Regexp(t, `as many\ntests \(\d+\) as with v0\.7\.0\.\n\n\| Guide \| 7 \|\n`, readme)

	for _, part := range []string{"|", "as many"} {
		_, err := updateReadme(strings.ReplaceAll(outdated, part, ""), page, applications)
		require.Error(t, err, "a README without %q", part)
	}

	const oneMoreFailure = "| Application | Passed with this library | Passed with v0.7.0 |\n|---|\n" +
		"| Serf v1 | 1 | 2 |\n| Alertmanager v1 | 1 | 1 |\n| dskit v1 | 1 | 1 |\n| ckit v1 | 1 | 1 |\n"
	_, err = updateReadme(outdated, page, oneMoreFailure)
	require.ErrorContains(t, err, "4 tests pass with this library, but 5")
}

func TestReadmeTableShowsMediansOfThePage(t *testing.T) {
	const page = "|  | a | b | c |\n|---|\n| Crash (one) | 1 (5) s | 2 | never |\n| Twice | 5 | 5 | 5 |\n| Twice | 6 | 6 | 6 |\n\n" +
		"|  | d |\n|---|\n| Crash (one) | 4 |\n"
	text, err := renderHeadlines([]headline{
		{"First", "Crash (one)", headlineColumns{"c", "b", "a"}},
		{"Second", "Crash (one)", headlineColumns{"d", "", "b"}},
	}, page)
	require.NoError(t, err)
	require.Equal(t, [][]string{{"First", "never", "2", "1 s"}, {"Second", "4", "", "2"}}, parseTables(text)[0].rows)

	for label, want := range map[string]string{"Invented": "found 0 cells", "Twice": "found 2 cells"} {
		_, err := renderHeadlines([]headline{{"Label", label, headlineColumns{"a", "b", "c"}}}, page)
		require.ErrorContains(t, err, want)
	}
}

func TestReadmeCountsPassedTestsOfTheNamedSuites(t *testing.T) {
	const applications = "| Application | Passed with this library | Passed with v0.7.0 |\n|---|\n" +
		"| Serf v1 | 8 | 9 of 10 |\n| Serfer v1 | 100 | 100 of 100 |\n| dskit (Mimir) v2 | 20 | 20 of 20, with its fork |\n"
	ours, reference, err := countPassedTests([]string{"Serf", "dskit"}, applications)
	require.NoError(t, err)
	require.Equal(t, 28, ours)
	require.Equal(t, 29, reference)

	_, _, err = countPassedTests([]string{"ckit"}, applications)
	require.ErrorContains(t, err, "found 0 cells")
}
