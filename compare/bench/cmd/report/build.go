package main

// This file builds a package against each of the libraries being compared.

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

const (
	module       = "github.com/memberlist/memberlist"
	benchPackage = module + "/compare/bench"
	forkTitle    = "Grafana's fork"
)

// library is a version of memberlist, and the build flags that select it.
type library struct {
	name  string
	flags []string
}

var (
	hashicorp   = library{name: "v0.7.0"}
	workingTree = library{name: "this library", flags: []string{"-tags=ours"}}
)

// checkOut extracts a commit of this repository into dir. The benchmarks remain those of the
// working tree: only the replace directive for the library differs.
func checkOut(ctx context.Context, ref, dir string) (library, error) {
	archive, tree := filepath.Join(dir, "ref.tar"), filepath.Join(dir, "ref")
	if err := os.Mkdir(tree, 0o755); err != nil {
		return library{}, err
	}
	for _, args := range [][]string{
		{"git", "-C", "..", "archive", "--output", archive, "--end-of-options", ref},
		{"tar", "-xf", archive, "-C", tree},
	} {
		if err := execute(ctx, args...); err != nil {
			return library{}, err
		}
	}
	flags, err := writeModfile(ctx, filepath.Join(dir, "ref"), "-replace="+module+"="+tree)
	return library{name: ref, flags: append(flags, "-tags=ours")}, err
}

// grafanaFork returns Grafana's fork of hashicorp/memberlist, in the version that the tests of dskit
// use. It applies the replace directives of their module, except those that name a directory.
func grafanaFork(ctx context.Context, dir string) (library, error) {
	const hostsModfile = "hosts/go.mod"
	out, err := exec.CommandContext(ctx, "go", "mod", "edit", "-json", hostsModfile).Output()
	if err != nil {
		return library{}, fmt.Errorf("reading %s: %w", hostsModfile, err)
	}
	type version struct{ Path, Version string }
	var hosts struct{ Replace []struct{ Old, New version } }
	if err := json.Unmarshal(out, &hosts); err != nil {
		return library{}, fmt.Errorf("reading %s: %w", hostsModfile, err)
	}
	var edits []string
	for _, r := range hosts.Replace {
		if r.New.Version != "" {
			edits = append(edits, "-replace="+r.Old.Path+"="+r.New.Path+"@"+r.New.Version)
		}
	}
	flags, err := writeModfile(ctx, filepath.Join(dir, "fork"), edits...)
	return library{name: forkTitle, flags: flags}, err
}

// writeModfile copies go.mod and go.sum to base.mod and base.sum, and applies the flags of
// "go mod edit" in edits. It returns the build flags that select the copy.
func writeModfile(ctx context.Context, base string, edits ...string) (flags []string, err error) {
	modfile := base + ".mod"
	for _, args := range [][]string{
		{"cp", "go.mod", modfile},
		{"cp", "go.sum", base + ".sum"},
		slices.Concat([]string{"go", "mod", "edit"}, edits, []string{modfile}),
	} {
		if err := execute(ctx, args...); err != nil {
			return nil, err
		}
	}
	return []string{"-mod=mod", "-modfile=" + modfile}, nil
}

// build compiles pkg into the file binary. command is either "build", or "test" and "-c". The
// -trimpath flag lets the build cache be reused for a commit that has been extracted to a new
// directory.
func (l library) build(ctx context.Context, binary, pkg string, command ...string) error {
	return execute(ctx, slices.Concat([]string{"go"}, command, l.flags, []string{"-trimpath", "-o", binary, pkg})...)
}

// execute runs a command. If it fails, the error includes its output.
func execute(ctx context.Context, args ...string) error {
	if out, err := exec.CommandContext(ctx, args[0], args[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return nil
}
