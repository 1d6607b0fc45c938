package main

// manuals are what "memberlist COMMAND -help" says after the flags: the exit statuses, the fields of the JSON output, and
// examples. docs/operations.md says which command is for what.
var manuals = map[string]string{
	"doctor": `
It gets the lists of the members, compares them, and pings each one. If all is well from here, it reads in their journals
whether UDP or TCP failed between them a moment ago. Give a node that an alert names as a second address: it is examined even
if no list has it. All addresses have to be of one cluster.

The exit status is 1 if the cluster has a problem, and 2 after an error.

With -json it prints "addr"; "members" and "examined", their numbers; and "findings", each with "kind", "nodes", "text" and
"advice", whose second line is a command to copy.

Examples:

$ memberlist doctor 10.0.0.5
Found 3 members, of which 3 were examined from here.
No problem found: these 3 nodes agree, and answer packets and streams.
A node that is not in their lists was not checked. If an alert names one, add its address: memberlist doctor ADDR ADDR

$ memberlist doctor -label shop 10.0.0.5
memberlist doctor: 10.0.0.5:7946: the node closed the connection without an answer, as for a wrong label ("shop" was sent). If the address leads through a tunnel or a proxy, the node behind it may be down.
`,
	"why": `
It asks the members for their journals of the last changes. With names it explains only what happened to these. A process
that ended has forgotten its journal, unless it has a Config.PeersFile: the journal is in a file beside that.

The exit status is 2 after an error, and otherwise 0.

With -json it prints "incidents", each with "kind", "nodes", "from", "to", "text" and "advice". The kinds are ended,
restarted, moved, left, frozen, slow, cut-off, split, one-way, udp-blocked, tcp-blocked, loss and unknown.

Examples:

$ memberlist why -since 24h 10.0.0.5
Asked 3 members what happened. It is 2026-12-22 13:45:09 UTC.
c did not answer.

2026-12-22 13:44:58  The process of c ended: its machine refuses connections. 2 members declared it dead at 13:45:04, 6 s after its last answer. It has not come back.
  → Look for a crash: in the log of the program, and for lack of memory in that of the machine. Then start it again.

$ memberlist why 10.0.0.5 b
Asked 3 members what happened. It is 2026-12-22 13:45:10 UTC.
c did not answer.
Nothing happened to b since 2026-12-22 13:44:43.
`,
	"peek": `
The exit status is 1 if a listed node is suspect or dead, and 2 after an error.

With -json it prints "addr"; "nodes", each with "name", "addr", "state", "incarnation", "protocol" and, if it has any, "meta"
in base64; and "user_state_bytes", the length of the program state.

Examples:

$ memberlist peek 10.0.0.5
NAME  ADDRESS        STATE  INCARNATION  PROTOCOL  META
a     10.0.0.5:7946  alive  1            2
b     10.0.0.6:7946  alive  1            2
c     10.0.0.7:7946  dead   1            2

$ memberlist peek 10.0.0.9
memberlist peek: 10.0.0.9:7946: dial tcp 10.0.0.9:7946: connect: connection refused
`,
	"diff": `
It prints nothing if the lists agree.

The exit status is 1 if they differ, and 2 after an error.

With -json it prints "differences", each with "name" and "lists"; these have "from", an address, and "node", as in "peek", or
null.

Example:

$ memberlist diff 10.0.0.5 10.0.0.6
b
  10.0.0.5: not listed
  10.0.0.6: alive at 10.0.0.6:7946, incarnation 1, meta ""
`,
	"watch": `
On a terminal it shows the list and the last changes, otherwise a line for each change, until it is interrupted.

The exit status is 2 after an error, such as that the node does not answer any more, and otherwise 0.

With -json it prints a line for each change, with "time", "name", and "node", as in "peek", or null if it is no longer listed.

Example:

$ memberlist watch 10.0.0.5 | cat
13:44:58 a: alive at 10.0.0.5:7946, incarnation 1, meta ""
13:44:58 b: alive at 10.0.0.6:7946, incarnation 1, meta ""
13:44:58 c: alive at 10.0.0.7:7946, incarnation 1, meta ""
13:45:01 c: suspect at 10.0.0.7:7946, incarnation 1, meta ""
13:45:05 c: dead at 10.0.0.7:7946, incarnation 1, meta ""
`,
	"ping": `
It sends a packet, as nodes do to each other.

The exit status is 1 if there is no answer, and 2 after an error.

With -json it prints "addr", "answered", and "rtt_seconds" or "error".

Examples:

$ memberlist ping 10.0.0.5
answer from 10.0.0.5:7946 in 10.898666ms

$ memberlist ping 10.0.0.9
no answer from 10.0.0.9:7946
10.0.0.9:7946: dial tcp 10.0.0.9:7946: connect: connection refused
`,
	"forget": `
ADDR is any member, and NAME one that died and will not come back. All nodes stop searching for it, as after "serf
force-leave". It is listed as left at first, and is a member again if it is started. If it lives, it stays.

The exit status is 2 after an error, and otherwise 0.

With -json it prints "forgotten", the name.

Examples:

$ memberlist forget 10.0.0.5 c
c is forgotten

$ memberlist forget 10.0.0.5 b
memberlist forget: node "b" is alive: only a dead one can be forgotten
`,
	"keygen": `
The exit status is 2 after an error, and otherwise 0.

With -json it prints "key".

Example, which makes a key file that only you can read:

$ (umask 077; memberlist keygen >keys)
`,
	"agent": `
It logs to the standard error, and leaves the cluster when it is interrupted.

The exit status is 2 after an error, and otherwise 0.

With -json it prints a line for each "event": listens, with "name" and "addr"; status page, with "url"; joined, with "members".

Examples:

$ memberlist agent -name b -bind 10.0.0.6 -join 10.0.0.5 -http 127.0.0.1:8080
node b listens on 10.0.0.6:7946
status page at http://127.0.0.1:8080/
joined, 2 members

$ memberlist agent -name c -join 10.0.0.9
memberlist agent: failed to join 10.0.0.9:7946: dial tcp 10.0.0.9:7946: connect: connection refused
`,
	"version": `
The exit status is 2 after an error, and otherwise 0.

With -json it prints "program", "revision" and "go".
`,
	"completion": `
The exit status is 2 after an error, and otherwise 0.

With -json it prints "script".

Example, for the file that your shell reads when it starts:

source <(memberlist completion bash)
`,
}
