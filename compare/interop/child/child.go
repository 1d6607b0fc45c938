// Package child builds and runs child processes for tests, with this library or another version in
// place of github.com/hashicorp/memberlist.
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

// The module paths of the two libraries.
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

// Modfile copies this module's go.mod and go.sum, applies the "go mod edit" flags in edits, and
// returns the file name to pass to -modfile.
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

// DropInModfile returns a module file with the one replace directive that an application's owner
// would add to switch to this library. It drops the requirement of this library under its own path,
// because a directory can replace only one module path.
func DropInModfile(t *testing.T) string {
	t.Helper()
	checkout := Go(t, "", "list", "-m", "-f", "{{.Dir}}", Ours)
	return Modfile(t, "-droprequire="+Ours, "-dropreplace="+Ours, "-replace="+Theirs+"="+checkout)
}

// Process is a running child process that responds to lines of input with JSON.
type Process struct {
	*exec.Cmd
	Log node.Log // the process's standard error
	in  io.Writer
	out *json.Decoder
}

// Start starts a child process, which is killed at the end of the test.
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

// Kill kills the process if it is still running.
func (p *Process) Kill() {
	_ = p.Process.Kill()
	_ = p.Wait()
}

// WriteLine writes a line to the process's standard input.
func (p *Process) WriteLine(t *testing.T, line string) {
	t.Helper()
	_, err := fmt.Fprintln(p.in, line)
	require.NoError(t, err)
}

// Read decodes the next response. The request is used only in the failure message.
func (p *Process) Read(t *testing.T, response any, request string) {
	t.Helper()
	require.NoError(t, p.out.Decode(response), "%s\n%s", request, &p.Log)
}
