// Package child builds and runs programs for tests, with this library or another version in the place of
// github.com/hashicorp/memberlist.
package child

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// The paths of both libraries.
const (
	Theirs = "github.com/hashicorp/memberlist"
	Ours   = "github.com/memberlist/memberlist"
)

// Go runs the go command in a directory, and returns its output.
func Go(t *testing.T, dir string, args ...string) string {
	t.Helper()
	command := exec.Command("go", args...)
	command.Dir = dir
	out, err := command.CombinedOutput()
	require.NoError(t, err, "go %v\n%s", args, out)
	return strings.TrimSpace(string(out))
}

// Modfile returns a copy of this module's file, with edits, for the flag -modfile. Its sums are beside it.
func Modfile(t *testing.T, edits ...string) string {
	t.Helper()
	own, name := Go(t, "", "list", "-m", "-f", "{{.GoMod}}"), filepath.Join(t.TempDir(), "edited.mod")
	for _, extension := range []string{".mod", ".sum"} {
		content, err := os.ReadFile(strings.TrimSuffix(own, ".mod") + extension)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(strings.TrimSuffix(name, ".mod")+extension, content, 0o644))
	}
	Go(t, "", append(append([]string{"mod", "edit"}, edits...), name)...)
	return name
}

// DropInModfile returns a module file with one replace directive, as the owner of a program would add it to use this
// library. The requirement of the library under its own path is removed, since a directory can replace only one
// path.
func DropInModfile(t *testing.T) string {
	t.Helper()
	checkout := Go(t, "", "list", "-m", "-f", "{{.Dir}}", Ours)
	return Modfile(t, "-droprequire="+Ours, "-dropreplace="+Ours, "-replace="+Theirs+"="+checkout)
}

// Process is a running program that answers lines of input with JSON.
type Process struct {
	*exec.Cmd
	Log node.Log // its standard error
	in  io.Writer
	out *json.Decoder
}

// Start starts a program, which is killed at the end of the test.
func Start(t *testing.T, program string, args ...string) *Process {
	t.Helper()
	p := &Process{Cmd: exec.Command(program, args...)}
	p.Stderr = &p.Log
	in, err := p.StdinPipe()
	require.NoError(t, err)
	out, err := p.StdoutPipe()
	require.NoError(t, err)
	p.in, p.out = in, json.NewDecoder(out)
	require.NoError(t, p.Cmd.Start())
	t.Cleanup(p.Kill)
	return p
}

// Kill kills the program, if it is still running.
func (p *Process) Kill() {
	_ = p.Process.Kill()
	_ = p.Wait()
}

// WriteLine writes a line to the program.
func (p *Process) WriteLine(t *testing.T, line string) {
	t.Helper()
	_, err := fmt.Fprintln(p.in, line)
	require.NoError(t, err)
}

// Read reads an answer.
func (p *Process) Read(t *testing.T, response any, request string) {
	t.Helper()
	require.NoError(t, p.out.Decode(response), "%s\n%s", request, &p.Log)
}
