package main

// This file tests command names, and runs the commands that the status page and doctor suggest.

import (
	"encoding/base64"
	"fmt"
	"html"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/testcert"
)

func TestMembersAndPeekAreOneCommand(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, n *testNetwork) {
		addr := n.startNode("a").LocalNode().Address()
		members, stderr, status := n.runCLI("members", addr)
		require.Zero(t, status, stderr)
		require.Regexp(t, `(?m)^a +`+addr+` +alive`, members)
		peek, _, _ := n.runCLI("peek", addr)
		require.Equal(t, members, peek)
	})
}

func TestUnknownCommandSuggestsNearest(t *testing.T) {
	t.Parallel()
	for typed, want := range map[string]string{
		"member": "members", "memebrs": "members", "MEMBERS": "members", "--members": "members",
		"doc": "doctor", "docter": "doctor", "pek": "peek", "wyh": "why", "force_leave": "force-leave",
		"frogets": "forget", "": "", "-": "", "xyzzy": "", "10.0.0.5": "", strings.Repeat("a", 5000): "",
	} {
		require.Equal(t, want, nearestWord(typed, commandNames()), typed)
	}
	for _, args := range [][]string{{"memebrs", "10.0.0.5"}, {"help", "memebrs"}} {
		_, stderr, status := runCLI(t, args...)
		require.Equal(t, exitError, status)
		require.Contains(t, stderr, "unknown command \"memebrs\"\nDid you mean \"members\"?\n")
	}
}

// paste runs a command line in bash, in an empty directory, and requires it to succeed.
func paste(t *testing.T, line string, env []string) string {
	t.Helper()
	bash := findBash(t)
	self, err := os.Executable()
	require.NoError(t, err)
	cmd := cliCommand(t.Context())
	cmd.Path, cmd.Args = bash, []string{"bash", "-c", `memberlist() { "$0" "$1" -timeout ` + generousTimeout.String() + ` "${@:2}"; }; ` + line, self}
	cmd.Dir, cmd.Env = t.TempDir(), append(cmd.Env, env...)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s\n%s", line, out)
	return string(out)
}

var (
	firstFixedPort = 12000 + rand.IntN(4000)
	numFixedPorts  atomic.Int32 // how many ports fixedAddr has tried
)

// fixedAddr returns an unused loopback address. Its port is below the ephemeral range, so that
// another test's node does not get the port after the process that used it has ended.
func fixedAddr(t *testing.T) string {
	t.Helper()
	for range 100 {
		addr := fmt.Sprint("127.0.0.1:", firstFixedPort+int(numFixedPorts.Add(1)))
		if listener, err := net.Listen("tcp", addr); err == nil {
			require.NoError(t, listener.Close())
			return addr
		}
	}
	require.FailNow(t, "no port is available")
	return ""
}

// Two agents of three crash. One is removed with the status page's command, the other with
// doctor's.
func TestSuggestedCommandsWorkWhenPasted(t *testing.T) {
	t.Parallel()
	findBash(t)
	key := base64.StdEncoding.EncodeToString([]byte("0123456789abcdef"))
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "it's keys"), []byte(key), 0o600))
	ca, cert, private := testcert.Write(t)
	tlsFlags := []string{"-tls-ca", ca, "-tls-cert", cert, "-tls-key", private, "-tls-name", "node"}
	keyFileFlags := []string{"-label", "-a\tb", "-key-file", filepath.Join(dir, "it's keys")}
	code := regexp.MustCompile(`<code[^>]*>([^<]*)</code>`)
	for _, c := range []struct {
		name  string
		flags []string
		env   []string // what the page tells the operator to export
	}{
		{name: "label", flags: []string{"-label", `Anna's  "shop" $HOME <&>`}},
		{name: "key", flags: []string{"-key", key}, env: []string{"MEMBERLIST_KEY=" + key}},
		{name: "key file and TLS", flags: slices.Concat(keyFileFlags, tlsFlags)},
		{name: "key file", flags: keyFileFlags},
	}[:numRuns(3, 4)] {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			start := func(name string, more ...string) (*exec.Cmd, <-chan string) {
				agent := cliCommand(t.Context(), slices.Concat([]string{"agent", "-name", name, "-bind", fixedAddr(t)}, c.flags, more)...)
				t.Cleanup(func() { _ = agent.Wait() })
				return agent, startLines(t, agent)
			}
			_, printed := start("a", "-http", "127.0.0.1:0")
			_, addr, _ := strings.Cut(nextLine(t, printed), " is listening on ")
			_, url, _ := strings.Cut(nextLine(t, printed), " at ")
			page := func() string {
				response, err := http.Get(url)
				require.NoError(t, err)
				defer response.Body.Close()
				body, err := io.ReadAll(response.Body)
				require.NoError(t, err)
				return string(body)
			}
			var victims []*exec.Cmd
			for _, name := range []string{"-b; it's  $(dead)", "c\u202e\n`x`"} {
				agent, printed := start(name, "-join", addr)
				nextLine(t, printed)
				require.Contains(t, nextLine(t, printed), "joined")
				victims = append(victims, agent)
			}
			for _, agent := range victims {
				require.NoError(t, agent.Process.Kill())
			}
			commands := func() (found []string) {
				for _, m := range code.FindAllStringSubmatch(page(), -1) {
					found = append(found, html.UnescapeString(m[1]))
				}
				return found
			}
			await(t, func() bool { return len(commands()) == 3 })
			require.NotContains(t, html.UnescapeString(page()), key)
			require.Equal(t, c.env != nil, strings.Contains(page(), "Export MEMBERLIST_KEY before"))
			fromPage := commands() // why, then forget for each victim
			require.Contains(t, paste(t, fromPage[0], c.env), "it's  $(dead)")
			require.Contains(t, paste(t, fromPage[1], c.env), "Removed -b; it's  $(dead) from")

			out, _, _ := runCLI(t, slices.Concat([]string{"doctor", addr}, c.flags)...)
			require.NotContains(t, out, key)
			fromDoctor := regexp.MustCompile(`(?m)memberlist (forget|why) .*$`).FindAllString(out, -1)
			require.Len(t, fromDoctor, 2, out)
			require.Contains(t, paste(t, fromDoctor[1], c.env), `c\u202e`)
			require.Equal(t, fromPage[2][strings.Index(fromPage[2], addr):], fromDoctor[0][strings.Index(fromDoctor[0], addr):])
			paste(t, fromDoctor[0], c.env)
			await(t, func() bool { return len(commands()) == 0 })
		})
	}
}
