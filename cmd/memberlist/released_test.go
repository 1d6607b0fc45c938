package main

// This file tests the JSON fields that scripts rely on.

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// Scripts rely on the fields that a released version printed. There may be more fields now.
func TestPeekKeepsReleasedJSONFields(t *testing.T) {
	t.Parallel()
	m := startNode(t, "n1", func(cfg *memberlist.Config) { cfg.Delegate = metaDelegate("blue") })
	out, _, _ := runCLI(t, "peek", "-json", m.LocalNode().Address())
	var got map[string]any
	require.NoError(t, json.Unmarshal([]byte(out), &got))
	require.Subset(t, got, map[string]any{"version": 1.0, "addr": m.LocalNode().Address(), "user_state_bytes": 0.0})
	require.Subset(t, got["nodes"].([]any)[0], map[string]any{
		"name": "n1", "addr": m.LocalNode().Address(), "state": "alive", "incarnation": 1.0, "protocol": 2.0, "meta": "Ymx1ZQ==",
	})
}

// Each command's help lists exactly the JSON fields that the command prints.
func TestJSONIsDocumented(t *testing.T) {
	t.Parallel()
	documented := func(command string) (fields []string) {
		manual, _, _ := runCLI(t, command, "-help")
		_, part, found := strings.Cut(manual, "\nWith -json ")
		require.True(t, found, command)
		part, _, _ = strings.Cut(part, "\n\n")
		for _, word := range regexp.MustCompile(`"([a-z_]+)"`).FindAllStringSubmatch(part, -1) {
			fields = append(fields, word[1])
		}
		return fields
	}
	changes := make(chan memberlist.NodeStateType, 10)
	a := startNode(t, "a", fixedTimeouts, func(cfg *memberlist.Config) {
		cfg.Delegate, cfg.ProbeInterval, cfg.ProbeTimeout, cfg.Events = metaDelegate("m"), 300*time.Millisecond, 150*time.Millisecond, watcher{changes}
	})
	b := startNode(t, "b", onOwnIP)
	join(t, b, a)
	require.NoError(t, b.Shutdown())
	for awaitChange(t, changes) != memberlist.StateDead {
	}
	at, dead, other := a.LocalNode().Address(), b.LocalNode().Address(), startNode(t, "c").LocalNode().Address()
	printed := make(map[string][]string)
	for _, args := range [][]string{
		{"doctor", at}, {"peek", at}, {"diff", at, other}, {"watch", at}, {"ping", at}, {"ping", "-timeout", "100ms", dead}, {"forget", at, "b"},
		{"keygen"}, {"agent", "-name", "d", "-bind", "127.0.0.1:0", "-http", "127.0.0.1:0", "-join", at}, {"version"}, {"completion", "bash"},
	} {
		var collect func(any)
		collect = func(value any) {
			switch value := value.(type) {
			case map[string]any:
				for name, field := range value {
					printed[args[0]] = append(printed[args[0]], name)
					collect(field)
				}
			case []any:
				for _, entry := range value {
					collect(entry)
				}
			}
		}
		run := cliCommand(t.Context(), append(args[:1:1], append([]string{"-json"}, args[1:]...)...)...)
		out, err := run.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, run.Start())
		objects := json.NewDecoder(out)
		for range max(1, map[string]int{"agent": 3}[args[0]]) {
			var object map[string]any
			require.NoError(t, objects.Decode(&object), args)
			require.EqualValues(t, 1, object["version"])
			delete(object, "version")
			collect(object)
		}
		_ = run.Process.Kill()
		_ = run.Wait()
	}
	for command, fields := range printed {
		known := documented(command)
		if at := slices.Index(known, "members"); at >= 0 && (command == "diff" || command == "watch") {
			// The help describes the node fields with the words `as in "members"`.
			known = append(slices.Delete(known, at, at+1), "name", "addr", "state", "incarnation", "protocol", "meta")
		}
		slices.Sort(fields)
		slices.Sort(known)
		require.Equal(t, slices.Compact(known), slices.Compact(fields), command)
	}
}
