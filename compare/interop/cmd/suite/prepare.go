package main

// This file downloads a program, builds it with each library, and sets up the network sandbox.

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

const (
	memberlistPath    = "github.com/hashicorp/memberlist"
	memberlistVersion = "v0.7.0"
	ourPath           = "github.com/memberlist/memberlist"
)

// workspace holds the two compiled copies of a program, and the sandbox for their tests.
type workspace struct {
	theirs, ours suite
	sandbox      sandbox
}

// prepare downloads the module, and creates and builds the copies. The returned function removes
// them.
func prepare(ctx context.Context, s settings, p program) (*workspace, func(), error) {
	root, err := os.MkdirTemp("", "suite")
	if err != nil {
		return nil, nil, err
	}
	cleanup := func() { os.RemoveAll(root) }
	w := &workspace{
		theirs:  suite{program: p, dir: filepath.Join(root, "theirs")},
		ours:    suite{program: p, dir: filepath.Join(root, "ours")},
		sandbox: findSandbox(),
	}
	if err := w.setUp(ctx, s, p); err != nil {
		cleanup()
		return nil, nil, err
	}
	return w, cleanup, nil
}

func (w *workspace) setUp(ctx context.Context, s settings, p program) error {
	source, err := fetch(ctx, p.module)
	if err != nil {
		return err
	}
	if !s.recorded {
		want, replace := memberlistVersion, []string(nil)
		if p.fork != "" {
			want, _, _ = strings.Cut(p.fork, "@")
			replace = []string{"-replace", memberlistPath + "=" + p.fork}
		}
		if err := w.theirs.setUp(ctx, source, want, replace); err != nil {
			return err
		}
	}
	return w.ours.setUp(ctx, source, s.checkout, []string{"-replace", memberlistPath + "=" + s.checkout})
}

// setUp copies the source, applies the goMod edits and builds the copy. It fails unless the program
// then uses the wanted memberlist.
func (s *suite) setUp(ctx context.Context, source, want string, goMod []string) error {
	if err := os.CopyFS(s.dir, os.DirFS(source)); err != nil {
		return err
	}
	steps := [][]string{
		// The go.mod may replace memberlist with a fork.
		{"mod", "edit", "-dropreplace", memberlistPath},
		append([]string{"get", memberlistPath + "@" + memberlistVersion}, strings.Fields(s.get)...),
		slices.Concat([]string{"mod", "edit"}, goMod, []string{"-fmt"}),
	}
	if s.fork != "" { // a fork may need older modules than v0.7.0 does
		steps = slices.Delete(steps, 1, 2)
	}
	for _, args := range steps {
		if _, err := output(ctx, s.dir, "go", args...); err != nil {
			return err
		}
	}
	if err := s.build(ctx); err != nil {
		return err
	}
	return s.checkVersion(ctx, want)
}

// fetch downloads a module with the go command and returns its directory.
func fetch(ctx context.Context, module string) (string, error) {
	out, err := output(ctx, os.TempDir(), "go", "mod", "download", "-json", module)
	if err != nil {
		return "", err
	}
	var found struct{ Dir, Error string }
	if err := json.Unmarshal([]byte(out), &found); err != nil {
		return "", err
	}
	if found.Error != "" {
		return "", errors.New(found.Error)
	}
	return found.Dir, nil
}

// output runs a command and returns its output without trailing newlines.
func output(ctx context.Context, dir, name string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = dir
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w\n%s%s", name, strings.Join(args, " "), err, out, stderr.Bytes())
	}
	return strings.TrimRight(string(out), "\n"), nil
}

// sandbox is a command prefix that runs the test command in a network namespace. It is nil if no
// namespace is available.
type sandbox []string

// findSandbox tries to create a network namespace, first as root and then in a user namespace. The
// loopback interface gets multicast for Serf's discovery test, and a private address because
// Alertmanager skips its cluster tests without one.
func findSandbox() sandbox {
	const setUp = "ip link set lo up && { ip address add 10.0.0.1/32 dev lo; " +
		"ip link set lo multicast on && ip route add 224.0.0.0/4 dev lo; :; } && exec \"$@\""
	for _, options := range []string{"-n", "-rn"} {
		s := sandbox{"unshare", options, "sh", "-c", setUp, "sh"}
		if exec.Command(s[0], append(s[1:], "true")...).Run() == nil {
			return s
		}
	}
	return nil
}

func (s sandbox) String() string {
	if s == nil {
		return "the host's (unshare -n is not available)"
	}
	return "a namespace with only a loopback interface"
}
