# Functions that start and stop the nodes of the README and the guides. Source lib.sh first.
# shellcheck shell=bash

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
