package memberlist

import (
	"io/fs"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOddSigns(t *testing.T) {
	for text, want := range map[string]string{
		"node1\n":             "white space at an end",
		" prod":               "white space at an end",
		"\ufeffprod":          "white space at an end",
		"a\tb":                "a control character",
		"no\u200bde":          "an invisible character",
		`"node1"`:             "quotation marks",
		`'prod'`:              "quotation marks",
		`“prod”`:              "quotation marks",
		`/var/peers"`:         "quotation marks",
		"$(POD_NAME)":         `"$(POD_NAME)", which nobody has replaced`,
		"node-${ID:-1}":       `"${ID:-1}", which nobody has replaced`,
		"$HOME/peers":         `"$HOME", which nobody has replaced`,
		"%APPDATA%/peers":     `"%APPDATA%", which nobody has replaced`,
		"{{ .Release.Name }}": `"{{ .Release.Name }}", which nobody has replaced`,
		"~/peers":             `"~", which only a shell replaces`,
		"file:///var/peers":   `"file://", as if it were a URL`,
		"10.0.0.5，10.0.0.6":   `the wide sign "，" of another keyboard`,
		"10.0.0.5：7946":       `the wide sign "：" of another keyboard`,
		"１０.0.0.5":            `the wide sign "１" of another keyboard`,
		"node–5":              `the dash "–" of a word processor`,
	} {
		require.Equal(t, want, oddSign(text), "%q", text)
	}
	for _, text := range []string{
		"", "node-5", "Anna's Mac", "café", "узел 7", "节点", "5 $", "100 %", "a_b.c:d", "/var/lib/peers~", `C:\peers`, "db/1", "spiffe://example.com/a",
	} {
		require.Empty(t, oddSign(text), text)
	}
}

// Errors about paths and networks name the sign that is hardly meant.
func TestOddSignsInErrors(t *testing.T) {
	_, err := KeyFile("~/no-such-file")
	require.ErrorContains(t, err, `the path has "~", which only a shell replaces`)
	require.ErrorIs(t, err, fs.ErrNotExist)
	_, err = TLSFiles("", "", "/no-such-file\n")
	require.ErrorContains(t, err, "the path has white space at an end")
	_, err = ParseCIDRs([]string{`"10.0.0.0/8"`})
	require.ErrorContains(t, err, `invalid cidr: "10.0.0.0/8" has quotation marks`)
}

// Each of these settings works, but hardly as it is meant.
func TestSettingsThatAreHardlyMeantAreWarnedOf(t *testing.T) {
	unset := strings.Split("", ",")
	for want, change := range map[string]func(*Config){
		"":                        func(cfg *Config) { cfg.Seeds, cfg.ProbeInterval = []string{}, 0 },
		"Config.Seeds has only":   func(cfg *Config) { cfg.Seeds = unset },
		"start from DefaultLAN":   func(cfg *Config) { cfg.ProbeInterval, cfg.GossipInterval, cfg.PushPullInterval = 0, 0, -1 },
		"Config.BindAddr is 127.": func(cfg *Config) { cfg.Transport, cfg.BindAddr = newTestCA(t).tlsTransport(), "127.0.0.3" },
	} {
		lines := new(logLines)
		cfg := loopback("a")
		cfg.LogOutput = lines
		change(cfg)
		createOnLoopback(t, cfg)
		if want == "" {
			require.Empty(t, lines.with("[WARN]"))
		} else {
			requireLen(t, lines.with("[WARN]"), 1)
			requireLen(t, lines.with(want), 1)
		}
	}
}

// The port that the system has chosen for this node is not that of the others.
func TestSeedsWithoutAPortOfANodeWithAnyPort(t *testing.T) {
	m := createOnLoopback(t, loopback("a"))
	found, err := m.joining.resolver.resolve(t.Context(), "127.0.0.9", false)
	require.NoError(t, err)
	require.Equal(t, []Address{{Addr: "127.0.0.9:7946"}}, found)
}
