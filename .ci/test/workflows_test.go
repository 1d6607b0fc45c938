package test

// This file tests the workflows for GitHub Actions, by reading them and by running single commands.

import (
	"regexp"
	"slices"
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

// sudoStandIn keeps only the variables that --preserve-env names. Like sudo-rs, it ignores that option
// if it has no list. Like every sudo, it replaces PATH.
const sudoStandIn = `
	names=
	case $1 in
	--preserve-env) shift ;;
	--preserve-env=*) names=${1#*=}; shift ;;
	esac
	for name in $(echo "$names" | tr , ' '); do
		if value=$(printenv "$name"); then set -- "$name=$value" "$@"; fi
	done
	exec env -i PATH=/usr/bin:/bin "$@"`

// The scripts need the runner's variables and its Go toolchain. .ci/nightly also needs each setting that
// its comment lists, so that a setting in the workflow applies to all parts.
func TestWorkflowsKeepEnvironmentUnderSudo(t *testing.T) {
	const script = "env; go version"
	standIns := map[string]string{
		"sudo": sudoStandIn, "go": "echo selected", ".ci/run": script, ".ci/nightly": script,
	}
	common := []string{"CI", "GITHUB_ACTIONS", "GOTOOLCHAIN"}
	var settings []string
	for _, match := range regexp.MustCompile(`(?m)^#   ([A-Z]+)=`).FindAllStringSubmatch(readFile(t, ".ci/nightly"), -1) {
		settings = append(settings, match[1])
	}
	if len(settings) == 0 {
		t.Fatal("the comment of .ci/nightly does not list any setting")
	}
	for workflow, names := range map[string][]string{
		changeWorkflow:  common,
		nightlyWorkflow: slices.Concat(common, settings),
	} {
		t.Run(workflow, func(t *testing.T) {
			exports := ""
			for _, name := range names {
				exports += "export " + name + "=kept\n"
			}
			command := find(t, workflow, `((?:settings=.*\s+)?sudo .* \.ci/.*)`)
			output, _ := runShell(t, standIns, exports+command)
			for _, name := range names {
				requireInOrder(t, "\n"+output, "\n"+name+"=kept\n", "selected")
			}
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
