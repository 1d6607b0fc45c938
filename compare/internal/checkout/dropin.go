package checkout

// This file builds a program that imports hashicorp/memberlist with each of the two libraries.

import "path/filepath"

const referencePath = "github.com/hashicorp/memberlist"

// DropInBuilds holds the paths of two executables of the same command.
type DropInBuilds struct {
	Theirs string // built with hashicorp/memberlist
	Ours   string // built with the working tree of this library, through a replace directive
}

// BuildDropIn builds a command of this module with each library, and writes the executables to the
// directory out. The command must not import this library under its own path, because a directory
// can replace only one module path.
func BuildDropIn(command, out string) (DropInBuilds, error) {
	module, err := run("", "go", "list", "-m", "-f", "{{.Dir}}")
	if err != nil {
		return DropInBuilds{}, err
	}
	modfile, err := writeModfile(module, out,
		"-droprequire="+libraryPath, "-dropreplace="+libraryPath, "-replace="+referencePath+"="+filepath.Dir(module))
	if err != nil {
		return DropInBuilds{}, err
	}
	prefix := filepath.Join(out, filepath.Base(command))
	builds := DropInBuilds{Theirs: prefix + "-theirs", Ours: prefix + "-ours"}
	if _, err := run(module, "go", "build", "-o", builds.Theirs, command); err != nil {
		return DropInBuilds{}, err
	}
	_, err = run(module, "go", "build", "-mod=mod", "-modfile", modfile, "-o", builds.Ours, command)
	return builds, err
}
