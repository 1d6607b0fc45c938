package main

// This file builds a package against each of the libraries being compared.

import (
	"context"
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
	archive, tree, modfile := filepath.Join(dir, "ref.tar"), filepath.Join(dir, "ref"), filepath.Join(dir, "ref.mod")
	if err := os.Mkdir(tree, 0o755); err != nil {
		return library{}, err
	}
	for _, args := range [][]string{
		{"git", "-C", "..", "archive", "--output", archive, "--end-of-options", ref},
		{"tar", "-xf", archive, "-C", tree},
		{"cp", "go.mod", modfile},
		{"cp", "go.sum", filepath.Join(dir, "ref.sum")},
		{"go", "mod", "edit", "-replace", module + "=" + tree, modfile},
	} {
		if err := execute(ctx, args...); err != nil {
			return library{}, err
		}
	}
	return library{name: ref, flags: []string{"-tags=ours", "-mod=mod", "-modfile=" + modfile}}, nil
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
