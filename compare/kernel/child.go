//go:build linux

package kernel

// This file runs nodes and the software switch as child processes of the current executable.

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"syscall"
)

// The roles of a child process. Its first argument is the role, and its second holds the role's
// parameters as JSON.
const (
	nodeRole   = "run-node"
	switchRole = "run-switch"
)

// RunChild runs the role of a child process and exits. In any other process it returns immediately.
// Programs that use this package must call it first.
func RunChild() {
	if len(os.Args) != 3 {
		return
	}
	var err error
	switch os.Args[1] {
	case nodeRole:
		err = runAs(runNode)
	case switchRole:
		err = runAs(runSwitch)
	default:
		return
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// runAs decodes the role's parameters from the command line and calls run with them.
func runAs[Spec any](run func(Spec) error) error {
	var spec Spec
	if err := json.Unmarshal([]byte(os.Args[2]), &spec); err != nil {
		return err
	}
	return run(spec)
}

// childCommand returns a command that runs a child process in a network namespace. The child is
// killed when this process exits for any reason. The optional wrapper is a command, such as
// taskset, that replaces itself with the child.
func childCommand(namespace, role string, spec any, wrapper ...string) (*exec.Cmd, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(spec)
	if err != nil {
		return nil, err
	}
	args := slices.Concat([]string{"netns", "exec", namespace}, wrapper, []string{self, role, string(text)})
	command := exec.Command("ip", args...)
	command.Stderr = os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return command, nil
}
