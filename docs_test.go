package memberlist

import (
	"encoding/hex"
	"fmt"
	"go/ast"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLinksInDocumentsLeadSomewhere(t *testing.T) {
	link := regexp.MustCompile(`\]\(([^)#:]*)(?:#([^)]*))?\)`)
	parts := make(map[string][]string) // of documents that were read
	for _, name := range documents(t) {
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		for _, m := range link.FindAllStringSubmatch(string(text), -1) {
			target := name
			if m[1] != "" {
				target = filepath.Join(filepath.Dir(name), filepath.FromSlash(m[1]))
			}
			if slices.ContainsFunc([]string{"compare", "monitoring", "examples/oneport"}, func(module string) bool {
				return strings.HasPrefix(filepath.ToSlash(target)+"/", module+"/") && !fileExists(module)
			}) {
				continue // a download of this module has no other one
			}
			_, err := os.Stat(target)
			require.NoError(t, err, "%s links to %s", name, m[1])
			if m[2] != "" && strings.HasSuffix(target, ".md") {
				if parts[target] == nil {
					parts[target] = fragmentsOf(t, target)
				}
				require.Contains(t, parts[target], m[2], "%s links to a part of %s", name, target)
			}
		}
	}
}

// A reader looks for the settings, methods and examples that a document names, and in ARCHITECTURE.md for
// whatever else has a name.
func TestNamesInDocumentsExist(t *testing.T) {
	t.Parallel()
	exist := make(map[string]bool)
	for _, name := range allSources(t) {
		ast.Inspect(parseSource(t, name).file, func(n ast.Node) bool {
			if ident, ok := n.(*ast.Ident); ok {
				exist[ident.Name] = true
			}
			return true
		})
	}
	name := regexp.MustCompile("`([A-Za-z]\\w*(?:\\.[A-Za-z]\\w*)*)`")
	exported := regexp.MustCompile(`^[A-Z][a-z]`)
	for _, page := range documents(t) {
		text, err := os.ReadFile(page)
		require.NoError(t, err)
		for _, m := range name.FindAllStringSubmatch(string(text), -1) {
			if !exported.MatchString(m[1]) && page != "ARCHITECTURE.md" || fileExists(m[1]) {
				continue
			}
			for part := range strings.SplitSeq(m[1], ".") {
				require.True(t, exist[part], "%s names %s", page, m[1])
			}
		}
	}
}

// documents are the documents for readers of the project.
func documents(t *testing.T) []string {
	t.Helper()
	var all []string
	for _, pattern := range []string{"*.md", "docs/*.md"} {
		found, err := filepath.Glob(pattern)
		require.NoError(t, err)
		all = append(all, found...)
	}
	return all
}

var (
	citation = regexp.MustCompile(`\bW[1-9]\d*\b`) // of a rule of the wire format: W5
	anchor   = regexp.MustCompile(`<a id="([^"]+)"></a>`)
	heading  = regexp.MustCompile(`(?m)^#+ +(.*)$`)
	notWord  = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// fragmentsOf are the parts of a document that a link can lead to: its anchors,
// and its headings as GitHub names them.
func fragmentsOf(t *testing.T, name string) []string {
	t.Helper()
	text, err := os.ReadFile(name)
	require.NoError(t, err)
	var parts []string
	for _, m := range anchor.FindAllStringSubmatch(string(text), -1) {
		parts = append(parts, m[1])
	}
	for _, m := range heading.FindAllStringSubmatch(string(text), -1) {
		words := notWord.ReplaceAllString(strings.ToLower(m[1]), "")
		parts = append(parts, strings.ReplaceAll(words, " ", "-"))
	}
	return parts
}

// The figures in the README are those of the page that says how they were measured.
func TestFiguresOfTheREADMEAreMeasured(t *testing.T) {
	readme, err := os.ReadFile("README.md")
	require.NoError(t, err)
	measured, err := os.ReadFile("docs/measurements.md")
	require.NoError(t, err)
	_, table, _ := strings.Cut(string(readme), "|---|---:|---:|---:|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	require.NotEmpty(t, table)
	for row := range strings.Lines(table) {
		require.Contains(t, string(measured), "\n"+strings.TrimSpace(row))
	}
}

// The page about the configuration has a table of times by the size of the cluster.
func TestTimesOfTheLANPresetAreListed(t *testing.T) {
	text, err := os.ReadFile("docs/configuration.md")
	require.NoError(t, err)
	c := DefaultLANConfig()
	for _, n := range []int{8, 32, 128, 512, 1024, 4096, 10000} {
		least := suspicionTimeout(c.SuspicionMult, n, c.ProbeInterval)
		row := fmt.Sprintf("| %d | %.1f s | %.0f s | %d | %.0f s |\n", n, least.Seconds(),
			(time.Duration(c.SuspicionMaxTimeoutMult) * least).Seconds(),
			retransmitLimit(c.RetransmitMult, n), pushPullWait(c.PushPullInterval, n).Seconds())
		requireInFile(t, text, row)
	}
}

// Programs read the status page as JSON, and choose by parameters.
func TestFieldsOfTheStatusPageAreListed(t *testing.T) {
	source, err := os.ReadFile("status_report.go")
	require.NoError(t, err)
	guide, err := os.ReadFile("docs/monitoring.md")
	require.NoError(t, err)
	_, part, _ := strings.Cut(string(guide), "\n## The status page\n")
	part, _, _ = strings.Cut(part, "\n## ")
	for _, field := range reflect.VisibleFields(reflect.TypeFor[statusReport]()) {
		if field.IsExported() {
			require.Regexp(t, "(?m)^\\|[^|]*`"+field.Tag.Get("json")+"`", part)
		}
	}
	for _, m := range regexp.MustCompile(`values.Get\("(\w+)"\)`).FindAllStringSubmatch(string(source), -1) {
		require.Regexp(t, "(?m)^\\|[^|]*`"+m[1]+"[`=]", part)
	}
}

// Whoever writes another implementation compares it with the examples.
func TestExamplesOfTheWireFormatAreReal(t *testing.T) {
	text, err := os.ReadFile("docs/wire.md")
	require.NoError(t, err)
	bytesOf := func(after string) string { // the hex digits in a part of the page
		_, part, found := strings.Cut(string(text), after)
		require.True(t, found, after)
		part, _, _ = strings.Cut(part, "\n\n")
		var all strings.Builder
		for _, m := range regexp.MustCompile("`([0-9a-f ]+)`").FindAllStringSubmatch(part, -1) {
			all.WriteString(strings.ReplaceAll(m[1], " ", ""))
		}
		return all.String()
	}
	ask := ping{SeqNo: 1, Node: borrow("b"), SourceAddr: []byte{10, 0, 0, 1}, SourcePort: 7946, SourceNode: borrow("a")}
	require.Equal(t, hex.EncodeToString(ask.appendTo(nil)), bytesOf("| bytes | meaning |\n"))
	answer := ack{SeqNo: 1}
	require.Equal(t, hex.EncodeToString(answer.appendTo(nil)), bytesOf("an ack (W11) without payload:"))

	n := newNode("node", []byte{10, 0, 0, 1}, 7946, []byte("meta"), testVersions(), StateAlive)
	name := hashText(0, n.Name)
	requireInFile(t, text, fmt.Sprintf("`%016x`", name))
	requireInFile(t, text, fmt.Sprintf("`%016x`", hashRest(name, n, 3)))
	for _, name := range []string{"a", "b", "c"} {
		hash := hashName(name)
		requireInFile(t, text, fmt.Sprintf("| `%s` | `%016x` | `%016x` | `%016x` |\n",
			name, hash, placeOnRing(hash, 0), placeOnRing(hash, 3)))
	}
}

// Each number that the project cites stands in the page about the wire format, once, at its rule.
func TestCitedRulesStandInTheSpecification(t *testing.T) {
	t.Parallel()
	stated := make(map[string]bool)
	wire, err := os.ReadFile("docs/wire.md")
	require.NoError(t, err)
	for _, m := range anchor.FindAllStringSubmatch(string(wire), -1) {
		id := strings.ToUpper(m[1])
		require.False(t, stated[id], "%s is stated twice", id)
		stated[id] = true
	}
	check := func(text string, where any) {
		for _, id := range citation.FindAllString(text, -1) {
			if !stated[id] {
				t.Errorf("%v: the specification has no rule %s", where, id)
			}
		}
	}
	vectors, err := filepath.Glob("testdata/vectors/*.json")
	require.NoError(t, err)
	for _, name := range append(append(documents(t), vectors...), "testdata/vectors/README.md") {
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		check(string(text), name)
	}
	for _, name := range allSources(t) {
		src := parseSource(t, name)
		for _, group := range src.file.Comments {
			check(group.Text(), src.fset.Position(group.Pos()))
		}
		ast.Inspect(src.file, func(n ast.Node) bool {
			if text, ok := n.(*ast.BasicLit); ok && text.Kind == token.STRING {
				check(text.Value, src.fset.Position(text.Pos()))
			}
			return true
		})
	}
}

// allSources are all Go files of the repository, those of other modules included.
func allSources(t *testing.T) []string {
	t.Helper()
	var names []string
	err := filepath.WalkDir(".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && name != "." && strings.HasPrefix(entry.Name(), ".") {
			return filepath.SkipDir
		}
		if strings.HasSuffix(name, ".go") {
			names = append(names, name)
		}
		return nil
	})
	require.NoError(t, err)
	return names
}

// The page about the configuration shows in what the presets differ.
func TestPresetsAreListedSideBySide(t *testing.T) {
	text, err := os.ReadFile("docs/configuration.md")
	require.NoError(t, err)
	presets := []*Config{DefaultLANConfig(), DefaultWANConfig(), DefaultLocalConfig(), DefaultFastConfig()}
	var rows strings.Builder
	for _, field := range reflect.VisibleFields(reflect.TypeFor[Config]()) {
		if !field.IsExported() {
			continue
		}
		row, values := "| `"+field.Name+"` |", make(map[string]bool)
		for _, preset := range presets {
			value := settingText(reflect.ValueOf(preset).Elem().FieldByIndex(field.Index).Interface())
			row += " " + value + " |"
			values[value] = true
		}
		if len(values) > 1 {
			rows.WriteString(row + "\n")
		}
	}
	requireInFile(t, text, "|--:|--:|--:|--:|\n"+rows.String()+"\n")
}

// settingText writes a value as the documents do: "500 ms", "24 h".
func settingText(value any) string {
	d, ok := value.(time.Duration)
	switch {
	case !ok:
		return fmt.Sprint(value)
	case d >= time.Hour:
		return fmt.Sprintf("%g h", d.Hours())
	case d >= time.Second:
		return fmt.Sprintf("%g s", d.Seconds())
	}
	return fmt.Sprintf("%d ms", d.Milliseconds())
}
