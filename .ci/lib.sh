# Functions for the scripts that follow the documentation. Sourcing this file sets $repository and
# $module, and creates the directory $work. On exit, it stops the script's background jobs and
# removes $work. The steps of a release use it, so it must work with the Bash 3.2 of macOS.
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
module=$(sed -n 's/^module //p' "$repository/go.mod")
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; chmod -R u+w "$work"; rm -rf "$work"' EXIT

# A command that ends the script may print nothing, as grep -q does, so name it.
set -E
trap 'echo "${BASH_SOURCE[0]}:$LINENO: status $? from: $BASH_COMMAND" >&2' ERR

fail() {
	printf '%s\n' "$@" >&2
	exit 1
}

# runnable_text PAGE prints a page without the code blocks whose only command is a go get of this
# module. Such a block installs a release, so only .ci/rehearsal can run it, and the functions below
# do not count it.
runnable_text() {
	awk -v module="$module" '
		$0 == "```sh" {
			getline first
			getline second
			split(first, words, /[ @]/)
			if (second != "```" || words[2] != "get" || words[3] != module) print $0 "\n" first "\n" second
			next
		}
		{print}
	' "$repository/$1"
}

# block PAGE LANGUAGE [N] prints the Nth code block in that language, or all of them.
block() {
	runnable_text "$1" | awk -v page="$1" -v fence='```'"$2" -v wanted="${3:-}" '
		$0 == fence {n++; on = wanted == "" || n == wanted; next}
		/^```$/ {on = 0}
		on {print; found = 1}
		END {if (!found) {print page " has no block " fence " " wanted >"/dev/stderr"; exit 1}}
	'
}

# expect_blocks PAGE LANGUAGE COUNT fails if the page has gained a block that no script runs.
expect_blocks() {
	[ "$(runnable_text "$1" | grep -cx '```'"$2")" = "$3" ] || fail "$1 should have $3 $2 blocks; update $0"
}

# await PATTERN FILE waits up to 30 s for a matching line.
await() {
	for _ in $(seq 300); do
		grep -qs -- "$1" "$2" && return
		sleep 0.1
	done
	fail "no line matches '$1' in $2:" "$(cat "$2")"
}

# before_create FILE copies a program from standard input, and inserts FILE before its Create call.
before_create() {
	awk -v lines="$1" '/memberlist\.Create\(/ {while ((getline line <lines) > 0) print line} {print}'
}
