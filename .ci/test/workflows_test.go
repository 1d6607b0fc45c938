package test

// This file tests the workflows for GitHub Actions, by reading them and by running single commands.

import (
	"strings"
	"testing"
)

const (
	changeWorkflow  = ".github/workflows/ci.yml"
	nightlyWorkflow = ".github/workflows/nightly.yml"
)

// GitHub disables a workflow with a schedule in an idle repository, for all of its triggers.
func TestWorkflowForChangesHasNoSchedule(t *testing.T) {
	if strings.Contains(readFile(t, changeWorkflow), "schedule:") {
		t.Errorf("%s has a schedule; move it to %s", changeWorkflow, nightlyWorkflow)
	}
}

func TestWorkflowsUseSameGoVersion(t *testing.T) {
	const version = `GO_VERSION: (\S+)`
	if find(t, changeWorkflow, version) != find(t, nightlyWorkflow, version) {
		t.Errorf("GO_VERSION differs between %s and %s", changeWorkflow, nightlyWorkflow)
	}
}

func TestWorkflowsKeepEnvironmentUnderSudo(t *testing.T) {
	// Like sudo, the stand-in replaces PATH even if it preserves the other variables.
	const sudo = `
		if [ "$1" = --preserve-env ]; then shift; else reset=-i; fi
		exec env $reset PATH=/usr/bin:/bin "$@"`
	const script = `echo "$CI $GITHUB_ACTIONS $GOTOOLCHAIN $MINUTES $(go version)"`
	standIns := map[string]string{"sudo": sudo, "go": "echo selected", ".ci/run": script, ".ci/nightly": script}
	for _, workflow := range []string{changeWorkflow, nightlyWorkflow} {
		t.Run(workflow, func(t *testing.T) {
			command := find(t, workflow, `(sudo .* \.ci/.*)`)
			output, _ := runShell(t, standIns, "export CI=true GITHUB_ACTIONS=true GOTOOLCHAIN=local MINUTES=7; "+command)
			requireInOrder(t, output, "true true local 7 selected")
		})
	}
}

func TestWorkflowFailsIfPartsCannotBeListed(t *testing.T) {
	t.Setenv("GITHUB_OUTPUT", "outputs")
	step := find(t, nightlyWorkflow, `(?s)- id: list\s+run: \|?(.*?)\n\n`)
	for script, want := range map[string]bool{"echo lint": true, "exit 1": false} {
		output, passed := runShell(t, map[string]string{".ci/nightly": script, "jq": "cat"}, step)
		if passed != want {
			t.Errorf("with %q, passed is %t:\n%s", script, passed, output)
		}
	}
}
