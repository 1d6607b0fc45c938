package test

// This file tests the side effects of the guides' commands, which .ci/run executes as root.

import "testing"

// The runner's user archives the build cache, so root must not leave private files in it.
func TestGuideRestrictsOnlyKeyFile(t *testing.T) {
	command := find(t, "docs/getting-started.md", "```sh\n([^`]* keygen[^`]*)```")
	output, _ := runShell(t, map[string]string{"go": "touch cached; echo secret"},
		"umask 022\n"+command+"stat -c '%n %a' cached cluster.key; cat cluster.key")
	requireInOrder(t, output, "cached 644", "cluster.key 600", "secret")
}
