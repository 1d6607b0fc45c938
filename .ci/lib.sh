# Functions for the scripts that follow the documentation. Sourcing this file sets $repository and
# creates the directory $work. On exit, it stops the script's background jobs and removes $work.
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; chmod -R u+w "$work"; rm -rf "$work"' EXIT

# A command that ends the script may print nothing, as grep -q does, so name it.
set -E
trap 'echo "${BASH_SOURCE[0]}:$LINENO: status $? from: $BASH_COMMAND" >&2' ERR

fail() {
	printf '%s\n' "$@" >&2
	exit 1
}

# block PAGE LANGUAGE [N] prints the Nth code block in that language, or all of them.
block() {
	awk -v fence='```'"$2" -v wanted="${3:-}" '
		$0 == fence {n++; on = wanted == "" || n == wanted; next}
		/^```$/ {on = 0}
		on {print; found = 1}
		END {if (!found) {print FILENAME " has no block " fence " " wanted >"/dev/stderr"; exit 1}}
	' "$repository/$1"
}

# expect_blocks PAGE LANGUAGE COUNT fails if the page has gained a block that no script runs.
expect_blocks() {
	[ "$(grep -cx '```'"$2" "$repository/$1")" = "$3" ] || fail "$1 should have $3 $2 blocks; update $0"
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

# start_nodes FILE runs the commands in FILE. Each "./hello -name X" runs in the background, reads
# X.in if it exists, and writes X.out and X.err. Its process ID is stored in pid[X].
declare -A pid
start_nodes() {
	local command name input
	while read -r command; do
		if [[ $command =~ ^\./hello\ -name\ ([a-z]+) ]]; then
			name=${BASH_REMATCH[1]}
			input=$name.in
			[ -e "$input" ] || input=/dev/null
			rm -f "$name.out"
			(eval "exec $command") <"$input" >"$name.out" 2>"$name.err" &
			pid[$name]=$!
			await . "$name.out"
		else
			eval "$command" </dev/null 2>command.err || fail "$command" "$(cat command.err)"
		fi
	done <"$1"
}

# stop_nodes NAME... interrupts the nodes, and fails unless they exit with status 0.
stop_nodes() {
	local name
	for name; do kill -INT "${pid[$name]}"; done
	for name; do wait "${pid[$name]}"; done
}
