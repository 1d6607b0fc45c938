package main

// This file gives the generator small results files, and checks the page or the error.

import (
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

func madeAt(commit string) string {
	return "Made by `make x` on 2026-01-02 at commit " + commit + ", with Go 1.26.8 and m v0.7.0 on Chip, 2 cores, linux/amd64.\n\n"
}

// readTexts reads some results files, which have their real descriptions, and returns a section for
// each. The sections do not show any values, so a value on the page is a worse result.
func readTexts(texts map[string]string) ([]resultFile, []section, error) {
	dir := fstest.MapFS{}
	for name, text := range texts {
		dir[name] = &fstest.MapFile{Data: []byte(text)}
	}
	specs := slices.DeleteFunc(slices.Clone(fileSpecs), func(spec fileSpec) bool { return dir[spec.name] == nil })
	var sections []section
	for _, spec := range specs {
		sections = append(sections, section{title: spec.name, file: spec.name})
	}
	files, err := readResults(dir, specs)
	return files, sections, err
}

// pageFor returns the page for some results files.
func pageFor(texts map[string]string) (string, error) {
	files, sections, err := readTexts(texts)
	if err != nil {
		return "", err
	}
	return renderPage(files, sections)
}

// worseRows returns the rows of the page's last table, without their links.
func worseRows(page string) (rows []string) {
	tables := parseTables(page)
	for _, cells := range tables[len(tables)-1].rows {
		rows = append(rows, strings.Join(cells[len(cells)-3:], " | "))
	}
	return rows
}

// The headers of some results files, which the tests follow with rows.
const (
	scaleHeader       = "| Scenario | Metric | v0.7.0 | This library | Mixed |\n|---|\n"
	hostileHeader     = "| Input | Input size | Metric | v0.7.0 | This library | CPU time, v0.7.0 | CPU time, this library |\n|---|\n"
	performanceHeader = "| Benchmark | v0.7.0 | This library | Relative cost | Allocations | Grafana's fork | Cost relative to the fork |\n|---|\n"
	idleHeader        = "| Deployment of 64 nodes | Implementation | CPU time | Wake-ups | System calls | Relative CPU time of this library |\n|---|\n"
	profilesHeaders   = "| Fresh / aged cluster | Plain UDP | Serf | ckit | dskit |\n|---|\n\n" +
		"| Experiment | Detection, v0.7.0, s | Detection, this library, s | Ratio | False positives in all runs, v0.7.0 | " +
		"False positives in all runs, this library | Unsent packets, v0.7.0 | Unsent packets, this library | Goal |\n|---|\n"
	busyHeader = "| Load | Wait for a CPU | Time to remove, v0.7.0 | Time to remove, this library | " +
		"False positives, v0.7.0 | False positives, this library |\n|---|--:|--:|--:|--:|--:|\n"
	detectorHeader = "| Scenario | Metric | v0.7.0 | This library | Mixed | v0.7.0, tuned |\n|---|\n"
	frontierHeader = "| Configuration | Time to first detection, median, s | Time to first detection, 99th percentile, s | " +
		"False positives at healthy nodes | False positives at nodes with held traffic | Idle packet traffic per node, bytes/s |\n|---|\n"
	searchHeaders = "| Check | Plans in which it could fail | Violations | Largest share of a time bound |\n|---|\n" +
		"| Accuracy | 20% | 1 |  |\n| Not worse than v0.7.0 | 100% | 2 |  |\n\n| Extent |  |\n|---|\n"
	kernelHeaders = "| Fault | Duration | False positives, v0.7.0 | False positives, v0.7.0 rejoining | False positives, this library | " +
		"Time to converge, v0.7.0 | Time to converge, v0.7.0 rejoining | Time to converge, this library | Timer delay |\n|---|\n\n" +
		"|  | Kills | Median | Maximum |\n|---|\n\n" +
		"| Fault | Duration | Goroutines, v0.7.0 | Goroutines, this library | Heap in KiB, v0.7.0 | " +
		"Heap in KiB, this library | Open files, v0.7.0 | Open files, this library |\n|---|\n"
)

// kernelWithFaults returns a kernel.txt whose first table has some rows.
func kernelWithFaults(rows string) string {
	faultsHeader, otherTables, _ := strings.Cut(kernelHeaders, "\n\n")
	return faultsHeader + rows + "\n" + otherTables
}

func TestPageListsExactlyTheWorseResults(t *testing.T) {
	for _, c := range []struct {
		file, text string
		want       []string // the rows of the table of worse results, without the link
	}{
		{"scale.txt", scaleHeader + `
| exactly 10% | time to converge | 10 s | 11 s |  |
| above 10% | time to converge | 10 s | 11.1 s |  |
| better | time to converge | 10 s | 1 s | 99 s |
| worst run | time to converge | 10 (12) s | 9 (14) s |  |
| only our runs differ | time to converge | 10 s | 9 (12) s |  |
| our never | time to converge | 500 s | never |  |
| never in one run | time to converge | 5 (500) s | 5 (never) s |  |
| their never | time to converge | never | 500 s |  |
| both never | time to converge | never | never |  |
| from zero | false positives | 0 | 0 (1) |  |
| both zero | false positives | 0 | 0 |  |
| more | deliveries made | 50 % | 100 % |  |
| fewer | deliveries made | 100 % | 80 % |  |
| no reference | anything | left out | 7 |  |
| never, no reference | time to converge | left out | 5 (never) s |  |
| no result | time to converge | 10 s |  |  |

A run failed: kill, here, seed 3: panic
`, []string{
			"above 10%: time to converge | 10 s | 11.1 s",
			"worst run: time to converge | 10 (12) s | 9 (14) s",
			"only our runs differ: time to converge | 10 s | 9 (12) s",
			"our never: time to converge | 500 s | never",
			"never in one run: time to converge | 5 (500) s | 5 (never) s",
			"from zero: false positives | 0 | 0 (1)",
			"fewer: deliveries made | 100 % | 80 %",
			"never, no reference: time to converge | left out | 5 (never) s",
			"no result: time to converge | 10 s | ",
			"A run failed: kill, here, seed 3: panic |  | failed",
		}},
		{"hostile.txt", hostileHeader + `
| larger unit | 1 B | heap | 900 KiB | 1 MiB | 900 ms | 1 s |
| smaller unit | 1 B | heap | 1 MiB | 900 KiB | 1 s | 900 ms |
| exponent | 1 B | time | 1.1e+02 s | 2.5 min |  |  |
| we were stopped | 1 B | time | 2 h | > 1 h, stopped |  |  |
| they were stopped | 1 B | time | > 1 h, stopped | 5 s |  |  |
| ratio | 1 B | growth | ×5.6 | ×10 |  |  |
| our note | 1 B | heap | 1 B; acked | 1 B; no ack |  |  |
| their note | 1 B | time | 1 s; error: EOF | 1 s |  |  |
| fewer arrive | 1 B | queued | 0; 8 of 10 arrived | 0; 2 of 10 arrived |  |  |
| more arrive | 1 B | queued | 0; 2 of 10 arrived | 0; 8 of 10 arrived |  |  |
| longer | 1 B | open | 9; for 10 s | 9; for 20 s |  |  |
`, []string{
			"larger unit: heap | 900 KiB | 1 MiB",
			"larger unit: CPU time | 900 ms | 1 s",
			"exponent: time | 1.1e+02 s | 2.5 min",
			"we were stopped: time | 2 h | > 1 h, stopped",
			"ratio: growth | ×5.6 | ×10",
			"our note: heap | 1 B; acked | 1 B; no ack",
			"fewer arrive: queued | 0; 8 of 10 arrived | 0; 2 of 10 arrived",
			"longer: open | 9; for 10 s | 9; for 20 s",
		}},
		{"performance.txt", performanceHeader + `
| Receive a | 2 µs | 900 ns | 0.45 | 4 → 5 | 1 ns | 900 |
| Receive b | 900 ns | 2 µs | 2.2 | 5 → 4 | 1 ns | 900 |
| Slow flood: messages received per second | 200 | 100 | 2 |  |  |  |
| Fast flood: messages received per second | 100 | 200 | 0.5 |  |  |  |
`, []string{
			"Receive a: allocations | 4 | 5",
			"Receive b | 900 ns | 2 µs",
			"Slow flood: messages received per second | 200 | 100",
		}},
		{"idle.txt", idleHeader + `
| one | bare sockets | 1 µs | 1 | 1 |  |
| one | v0.7.0 | 1 ms | 20 | 50 |  |
| one | this library | 500 µs | 30 | 50 |  |
| many | v0.7.0 | 100 µs | 40 | 50 |  |
| many | this library | 500 µs | 30 | 50 |  |
`, []string{
			"one, this library: wake-ups | 20 | 30",
			"many, this library: CPU time | 100 µs | 500 µs",
		}},
		{"busy.txt", busyHeader + `
| other order | 1 s | 1 s, 5 s, 9 s | 9 s, 1 s, 5 s | 3, 0, 0 | 0, 0, 3 |
| median | 1 s | 1 s, 5 s, 9 s | 1 s, 9 s, 9 s | 0, 0, 3 | 1, 1, 0 |
| not removed | 1 s | 5 s, 5 s, 9 s | over 9 s, 1 s, 1 s | 0 | 0 |
| they did not remove | 1 s | over 9 s, 5 s, 5 s | 5 s, 5 s, 9 s | 0 | 0 |
`, []string{
			"median: time to remove | 1 s, 5 s, 9 s | 1 s, 9 s, 9 s",
			"median: false positives | 0, 0, 3 | 1, 1, 0",
			"not removed: time to remove | 5 s, 5 s, 9 s | over 9 s, 1 s, 1 s",
		}},
		{"profiles.txt", profilesHeaders + `
| met | 5 | 5 | 1 | 2 | 0 | 0 | 0 |  |
| not met | 5 | 5 | 1 | 2 | 1 | 0 | 0 | missed |
`, []string{"not met: goal |  | missed"}},
		{"search.txt", searchHeaders, []string{
			"Accuracy: violations |  | 1",
			"Not worse than v0.7.0: violations |  | 2",
		}},
		{"search.txt", searchHeaders + `
- seed 1 is worse in false positives: [0 5 1], but [0 0 0] with v0.7.0
    go run ./sim/cmd/search -seed 1000000
- seed 2 is worse in bytes: [1e+03 1e+03], but [200 400] with v0.7.0
`, []string{
			"Accuracy: violations |  | 1",
			"seed 1, compared with v0.7.0: false positives | 0 | 1 (5)",
			"seed 2, compared with v0.7.0: bytes | 300 (400) | 1000",
		}},
		{"kernel.txt", kernelHeaders + `
| Stall | 5 s | 10 → 10 | 4 → 4 | 300 → 300 | 300 → 400 | 9 → 9 | 9 → 9 |

- missed: Stall, 5 s: 1 false positives
`, []string{
			"Stall, 5 s: heap before → after, KiB | 300 → 300 | 300 → 400",
			"missed: Stall, 5 s: 1 false positives |  | failed",
		}},
		{"kernel.txt", kernelWithFaults(`
| Neither | 1 s | 9 | 1 | 1 | never | 1.0 s | 1.0 s |  |
| Rejoining | 1 s | 9 | 0 | 1 | never | 1.0 s | 2.0 s |  |
| Plain | 1 s | 0 | 0 | 0 | 1.0 s | 3.0 s | 2.0 s |  |
| Not run | 1 s | 0 | – | 0 | 1.0 s | – | 2.0 s |  |
`), []string{
			"Rejoining, 1 s: false positives | 9 / 0 | 1",
			"Rejoining, 1 s: time to converge | never / 1.0 s | 2.0 s",
			"Plain, 1 s: time to converge | 1.0 s / 3.0 s | 2.0 s",
			"Not run, 1 s: time to converge | 1.0 s | 2.0 s",
		}},
	} {
		t.Run(c.file, func(t *testing.T) {
			page, err := pageFor(map[string]string{c.file: madeAt("abc") + c.text})
			require.NoError(t, err)
			require.Equal(t, c.want, worseRows(page))
		})
	}
}

func TestPageRejectsWhatItDoesNotUnderstand(t *testing.T) {
	for _, c := range []struct{ file, text, want string }{
		{"new.txt", scaleHeader, "unknown results file new.txt"},
		{"new.json", "", "unknown results file new.json"},
		{"scale.txt", scaleHeader + "\n| New | Table |\n|---|\n", "found 2 tables"},
		{"scale.txt", strings.Replace(scaleHeader, "Mixed |", "Mixed | Fork |", 1), `unknown column "Fork"`},
		{"scale.txt", strings.Replace(scaleHeader, "Mixed |", "Mixed | This library |", 1), "appears twice"},
		{"scale.txt", strings.Replace(scaleHeader, " v0.7.0 |", "", 1), `column "v0.7.0" is missing`},
		{"scale.txt", scaleHeader + "| a | time to converge | 1 s | 1 s |  | 9 s |", "has 6 cells"},
		{"scale.txt", scaleHeader + "| a | availability | 99 % | 50 % |  |", `unknown metric "availability"`},
		{"scale.txt", scaleHeader + "| a | time to converge | 1 s | stuck |  |", `unknown value "stuck"`},
		{"scale.txt", scaleHeader + "| a | time to converge | 2 s | 1 days |  |", "unknown unit"},
		{"hostile.txt", hostileHeader + "| a | 1 B | heap | 1 B | 1 B; crashed |  |  |", `unknown note "crashed"`},
		{"performance.txt", performanceHeader + "| Receive packets per second | 1 | 1 |  |  |  |  |", "unknown metric"},
		{"performance.txt", performanceHeader + "| Receive a | 1 | 1 |  | 5 |  |  |", "does not have the form"},
		{"search.txt", searchHeaders + "- seed 1 is worse in every way", "unknown line"},
		{"idle.txt", idleHeader + "| one | ours | 1 ms | 1 | 1 |  |", "unknown implementation"},
		{"idle.txt", idleHeader + "| one | this library | 1 ms | 1 | 1 |  |", `reference row "one, v0.7.0" is missing`},
	} {
		_, err := pageFor(map[string]string{c.file: madeAt("abc") + c.text})
		require.ErrorContains(t, err, c.want)
	}
	_, err := pageFor(map[string]string{"scale.txt": scaleHeader})
	require.ErrorContains(t, err, "does not name the command")
}

func TestPageNamesACommitOnceOnlyIfAllTablesShareIt(t *testing.T) {
	page, err := pageFor(map[string]string{"scale.txt": madeAt("abc123") + scaleHeader, "idle.txt": madeAt("abc123") + idleHeader})
	require.NoError(t, err)
	require.Contains(t, page, "All tables were recorded at commit abc123, with Go 1.26.8 on Chip, 2 cores, linux/amd64.")
	require.Equal(t, 1, strings.Count(page, "abc123"))

	page, err = pageFor(map[string]string{"scale.txt": madeAt("abc123") + scaleHeader, "idle.txt": madeAt("def456") + idleHeader})
	require.NoError(t, err)
	require.NotContains(t, page, "All tables")
	require.Regexp(t, `(?s)## scale.txt.*at commit abc123\..*## idle.txt.*at commit def456\.`, page)
}

func TestPageNamesTheUsualPlatformOnceAndAnExceptionAtItsTable(t *testing.T) {
	headers := map[string]string{"scale.txt": scaleHeader, "idle.txt": idleHeader, "hostile.txt": hostileHeader}
	for exception := range headers {
		texts := make(map[string]string)
		for name, header := range headers {
			texts[name] = madeAt("abc") + header
		}
		texts[exception] = strings.Replace(texts[exception], "Chip", "Rare", 1)
		page, err := pageFor(texts)
		require.NoError(t, err)
		page = strings.Join(strings.Fields(page), " ")
		require.Regexp(t, `^# [^|]* on Chip, 2 cores, linux/amd64, unless [^#]*## `, page)
		require.Regexp(t, "## "+exception+`[^#]*, with Go 1.26.8 on Rare, `, page)
		require.Equal(t, 1, strings.Count(page, "Chip"))
		require.Equal(t, 1, strings.Count(page, "Rare"))
	}
}

func TestPageShowsARepeatedResultOnlyIfTheOriginalIsNotWorse(t *testing.T) {
	const frontier = frontierHeader + `
| v0.7.0, SuspicionMult 4, ProbeInterval 1s | 1 | 1 | 0 | 0 | 80 |
| This library, SuspicionMult 4, ProbeInterval 1s | 1 | 1 | 0 | 0 | 99 |
`
	for ours, want := range map[string]string{
		"95": "128 idle nodes: UDP traffic per node, bytes/s | 81 | 95",
		"81": "This library, SuspicionMult 4, ProbeInterval 1s: idle packet traffic per node, bytes/s | 80 | 99",
	} {
		page, err := pageFor(map[string]string{
			"detector.txt": madeAt("abc") + detectorHeader + "| Idle cluster, N=128 | packet traffic per node, bytes/s | 81 | " + ours + " |  |  |\n",
			"frontier.txt": madeAt("abc") + frontier,
		})
		require.NoError(t, err)
		require.Equal(t, []string{want}, worseRows(page))
	}
}

func TestPageMovesWorseResultsToTheSectionThatHasATableForThem(t *testing.T) {
	files, sections, err := readTexts(map[string]string{
		"scale.txt":   madeAt("abc") + scaleHeader + "| split | time to converge | 1 s | 2 s |  |\n",
		"idle.txt":    madeAt("abc") + idleHeader,
		"hostile.txt": madeAt("abc") + hostileHeader + "| bomb | 1 B | heap | 1 B | 2 B |  |  |\n",
	})
	require.NoError(t, err)
	sections[len(sections)-1].worseText = "Worse input:"
	page, err := renderPage(files, sections)
	require.NoError(t, err)
	require.Regexp(t, `(?s)## hostile.txt.*Worse input:.*\n\| bomb: heap \| 1 B \| 2 B \|\n.*## `+worseTitle, page)
	require.Equal(t, []string{"split: time to converge | 1 s | 2 s"}, worseRows(page))
}

func TestWorstRunIsOmittedOnlyIfItEqualsTheMedian(t *testing.T) {
	for cell, want := range map[string]string{
		"93.0 (93)":       "93.0",
		"31.5 (31.5) s":   "31.5 s",
		"84.2 (84.4)":     "84.2 (84.4)",
		"2 (never) s":     "2 (never) s",
		"1 (1) → 2 (3) B": "1 (1) → 2 (3) B",
	} {
		require.Equal(t, want, omitEqualWorst(cell))
	}
}
