package main

// This file tests the suite runner on a small sample module.

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// sample is a module with a test for every possible outcome. Its memberlist is an empty package.
var sample = map[string]string{
	"go.mod": `module example.com/program

go 1.27

require github.com/hashicorp/memberlist v0.7.0

replace github.com/hashicorp/memberlist => ./memberlist
`,
	"memberlist/go.mod":        "module github.com/hashicorp/memberlist\n",
	"memberlist/memberlist.go": "package memberlist\n",
	"plain/plain_test.go":      "package plain\n\nimport \"testing\"\n\nfunc TestPlain(*testing.T) {}\n",
	"plain/plain.go":           "package plain\n",
	"cluster/cluster.go":       "package cluster\n\nimport _ \"github.com/hashicorp/memberlist\"\n",
	"cluster/cluster_test.go": `package cluster

import (
	"os"
	"testing"
)

func TestPasses(t *testing.T) { t.Run("part", func(*testing.T) {}) }
func TestSkips(t *testing.T)  { t.Skip() }
func TestFails(t *testing.T)  { t.Fatal("reason") }

func TestFailsOnce(t *testing.T) {
	if os.Mkdir("once", 0o755) == nil {
		t.Fatal("first time")
	}
}

func TestEndsProcess(*testing.T) { os.Exit(1) }
func TestLast(*testing.T)        {}
`,
}

func buildSample(t *testing.T, packages, tests string) suite {
	t.Helper()
	p := program{module: "example.com/program@v1.0.0", packages: packages, tests: tests}
	s := suite{program: p, dir: t.TempDir()}
	for name, content := range sample {
		path := filepath.Join(s.dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(content), 0o644))
	}
	require.NoError(t, s.build(t.Context()))
	return s
}

func TestBuildSelectsPackagesThatUseMemberlist(t *testing.T) {
	s := buildSample(t, "./...", "Fails|Plain")
	require.Equal(t, []string{"./cluster"}, s.pkgs)
	require.Equal(t, []test{{"./cluster", "TestFails"}, {"./cluster", "TestFailsOnce"}}, s.todo)

	s.packages = "./plain"
	require.ErrorContains(t, s.build(t.Context()), "no package")
}

func TestRunRetriesFailedAndUnstartedTests(t *testing.T) {
	o := settings{retries: 1}
	s := buildSample(t, "./...", "")
	r, err := s.run(t.Context(), nil, o)
	require.NoError(t, err)
	require.Equal(t, map[test]string{
		{"./cluster", "TestPasses"}:      "pass",
		{"./cluster", "TestPasses/part"}: "pass",
		{"./cluster", "TestSkips"}:       "skip",
		{"./cluster", "TestFails"}:       "fail",
		{"./cluster", "TestFailsOnce"}:   "pass",
		{"./cluster", "TestEndsProcess"}: "fail",
		{"./cluster", "TestLast"}:        "pass",
	}, r.action)
	require.Equal(t, []test{{"./cluster", "TestFailsOnce"}}, r.retried)
	require.Contains(t, r.output[test{"./cluster", "TestFails"}], "reason")

	o.retries = 0
	r, err = s.run(t.Context(), nil, o)
	require.NoError(t, err)
	require.Equal(t, []test{{"./cluster", "TestLast"}}, r.testsWith(unstarted))
}

func TestComparisonReportsRegressions(t *testing.T) {
	passes, fails, gone := test{"./a", "TestPasses"}, test{"./a", "TestFails"}, test{"./a", "TestGone"}
	base := &result{action: map[test]string{passes: "pass", fails: "fail", gone: "pass"}}
	for _, c := range []struct {
		name string
		got  map[test]string
		lost string
	}{
		{"the same", map[test]string{passes: "pass", fails: "fail", gone: "pass"}, ""},
		{"more", map[test]string{passes: "pass", fails: "pass", gone: "pass"}, ""},
		{"failed", map[test]string{passes: "fail", gone: "pass"}, "LOST ./a TestPasses: fail\n"},
		{"skipped", map[test]string{passes: "skip", gone: "pass"}, "LOST ./a TestPasses: skip\n"},
		{"missing", map[test]string{passes: "pass"}, "LOST ./a TestGone: missing\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var output strings.Builder
			require.Equal(t, c.lost == "", base.stillPassesIn(&result{action: c.got}, &output))
			require.Equal(t, c.lost, output.String())
		})
	}
}

// A record can be read back, but only for the same program. The table then has a row for that
// program.
func TestRecordRoundTrips(t *testing.T) {
	p := program{name: "A program (small)", module: "example.com/program@v1", packages: ".", note: "A note."}
	dir := filepath.Join(t.TempDir(), "records")
	one, two, failing := test{".", "TestOne"}, test{"./b", "TestTwo/with_part"}, test{"./b", "TestNot"}
	base := &result{module: p.path(), action: map[test]string{one: "pass", two: "pass", failing: "fail"}}
	got := &result{module: p.path(), action: map[test]string{one: "pass", failing: "fail"}, retried: []test{one}}
	written := record{date: "2026-01-02", commit: "0123abcd", runs: []*result{base, base, got}}
	require.NoError(t, writeRecord(dir, p, written))
	require.FileExists(t, filepath.Join(dir, "a-program-small.txt"))

	read, err := readRecord(dir, p)
	require.NoError(t, err)
	require.Equal(t, written, read)

	file := filepath.Join(t.TempDir(), "doc.md")
	require.NoError(t, os.WriteFile(file, []byte("before\n"+docBegin+"old\n"+docEnd+"\nafter\n"), 0o644))
	section, err := resultTable([]program{p, {name: "never run"}}, dir)
	require.NoError(t, err)
	require.Contains(t, section, "| A program (small) v1 | `.` | 0123abcd | 1 | 2 of 3 |\n")

	written.commit = ""
	require.NoError(t, writeRecord(dir, p, written))
	section, err = resultTable([]program{p}, dir)
	require.NoError(t, err)
	require.NotContains(t, section, p.name, "a record without a commit must not get a row")

	require.NoError(t, writeDoc(file, t.TempDir()))
	after, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Regexp(t, "^before\n"+docBegin+"\\| Application [^o]*(.*\n)*"+docEnd+"\nafter\n$", string(after))

	p.module = "example.com/program@v2"
	_, err = readRecord(dir, p)
	require.ErrorContains(t, err, "record it again")
}

func TestDocumentShowsTheRecords(t *testing.T) {
	module := filepath.Join("..", "..", "..")
	table, err := resultTable(programs, filepath.Join(module, recordDir))
	require.NoError(t, err)
	doc, err := os.ReadFile(filepath.Join(module, docPath))
	require.NoError(t, err)
	require.Contains(t, string(doc), docBegin+table+docEnd)
}
