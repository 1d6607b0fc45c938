package memberlist

// This file tests the core as a whole, through the stories in testdata/stories.

import (
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var rewrite = flag.Bool("rewrite", false, "regenerate testdata/stories from the current behavior")

// Each file in testdata/stories is a golden file for one scenario. Lines that begin with ">" are
// commands (see story.runCommand), and the lines after a command record what the nodes did in
// response. "go test -run Stories . -rewrite" regenerates the recorded lines.
func TestStoriesMatchGoldenFiles(t *testing.T) {
	files, err := filepath.Glob("testdata/stories/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			t.Parallel()
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			got := playStory(t, string(text))
			if *rewrite {
				require.NoError(t, os.WriteFile(file, []byte(got), 0o644))
				return
			}
			require.Equal(t, string(text), got)
		})
	}
}

// docs/reference/protocol.md quotes the story of a crash, and the quotation must stay exact.
func TestStoryInProtocolPageIsCurrent(t *testing.T) {
	page, err := os.ReadFile("docs/reference/protocol.md")
	require.NoError(t, err)
	text, err := os.ReadFile("testdata/stories/2-crash.txt")
	require.NoError(t, err)
	requireInFile(t, page, string(text))
}

// story runs commands on a network of cores and records what the nodes do: the events that they
// report to their applications, worded as in "memberlist why", and how they probe a member that
// does not ack.
type story struct {
	*coreNet
	startedAt   instant         // the origin of the printed times
	lines       []storyLine     // the output of the current command
	sentPings   map[string]bool // keyed by sender and sequence number, to detect retransmissions
	partitioned map[string]bool // the nodes on one side of the partition
	numToDrop   map[string]int  // packets still to be dropped, keyed by link ("a>b")
}

// storyLine is one line of output: something that one or more nodes did or reported.
type storyLine struct {
	at    instant
	nodes []string
	text  string
}

// playStory runs the commands in the text of a story, and returns the text with freshly recorded
// output.
func playStory(t *testing.T, text string) string {
	s := &story{
		coreNet:     newCoreNet(t),
		sentPings:   map[string]bool{},
		partitioned: map[string]bool{},
		numToDrop:   map[string]int{},
	}
	s.onEffects = s.recordEffects
	s.drops = func(from, to *testCore) bool {
		a, b := s.displayName(from), s.displayName(to)
		s.numToDrop[a+">"+b]--
		return s.numToDrop[a+">"+b] >= 0 || s.partitioned[a] != s.partitioned[b]
	}
	var out strings.Builder
	for line := range strings.Lines(text) {
		command, isCommand := strings.CutPrefix(line, "> ")
		if isCommand || line == "\n" || line[0] == '#' {
			out.WriteString(line)
		}
		if isCommand {
			s.runCommand(strings.Fields(command))
			for _, l := range s.lines {
				elapsed := l.at.sub(s.startedAt).Seconds()
				fmt.Fprintf(&out, "%5.1f s  %s: %s\n", elapsed, abbreviateNames(l.nodes), l.text)
			}
			s.lines = nil
		}
	}
	return out.String()
}

// runCommand executes one command of a story. The first word is the command, and the remaining
// words are its arguments.
func (s *story) runCommand(words []string) {
	args := words[1:]
	switch words[0] {
	case "nodes": // "nodes a b c" forms a cluster and lets it settle for 30 s
		for i, name := range args {
			s.startNode(name, net.IP{10, 0, 0, byte(i + 1)})
		}
		s.advance(30 * time.Second)
		s.startedAt, s.lines = s.now, nil
	case "start": // "start c 10.0.0.9" starts a node at that address
		s.startNode(args[0], net.ParseIP(args[1]).To4())
	case "kill":
		delete(s.cores, args[0])
		s.names = slices.DeleteFunc(s.names, func(n string) bool { return n == args[0] })
	case "pause": // stalls the process, which keeps its state
		s.stalled[s.cores[args[0]]] = true
	case "resume":
		delete(s.stalled, s.cores[args[0]])
	case "leave":
		s.cores[args[0]].leaver.leave(s.now, time.Second)
		s.runEffects(s.cores[args[0]])
	case "drop": // "drop a>b" drops the next packet from a to b
		s.numToDrop[args[0]] = 1
	case "partition": // separates the listed nodes from all other nodes
		for _, name := range args {
			s.partitioned[name] = true
		}
	case "heal":
		clear(s.partitioned)
	case "run", "skip": // both advance the clock, but "skip" discards the output
		d, err := time.ParseDuration(args[0])
		require.NoError(s.t, err)
		if s.advance(d); words[0] == "skip" {
			s.lines = nil
		}
	case "forge-leave": // "forge-leave a c" sends node a a forged leave message of c
		victim := s.cores[args[1]].self
		msg := dead{Incarnation: victim.incarnation, Node: borrow(args[1]), From: borrow(args[1])}
		s.receiveUpdate(s.cores[args[0]], msg.appendTo(nil))
		s.runEffects(s.cores[args[0]])
	case "members":
		for _, name := range s.names {
			s.record(name, s.cores[name].formatView())
		}
	default:
		s.t.Fatalf("unknown story command %q", words[0])
	}
}

// startNode starts a node and joins it to the first node of the story.
func (s *story) startNode(name string, ip net.IP) {
	displayName := name
	if s.cores[name] != nil {
		displayName = "the other " + name
	}
	c := s.add(displayName, name, ip)
	c.core.start(s.now)
	if first := s.cores[s.names[0]]; first != c {
		s.pushPull(s.now, c, first, true)
		c.reconnector.markSeedVerified(s.now, first.address())
	}
}

// formatView lists the nodes that c knows, grouped by state: "alive: a, b and d; dead: c".
func (c *testCore) formatView() string {
	names := map[NodeStateType][]string{}
	for _, s := range c.appendStatuses(nil, time.Time{}) {
		names[s.Node.State] = append(names[s.Node.State], s.Node.Name)
	}
	var text []string
	for state := StateAlive; state <= StateLeft; state++ {
		if names[state] != nil {
			text = append(text, state.String()+": "+abbreviateNames(names[state]))
		}
	}
	return strings.Join(text, "; ")
}

// displayName returns the name of c in the output, which distinguishes two nodes that have the
// same configured name.
func (s *story) displayName(c *testCore) string {
	for name, other := range s.cores {
		if other == c {
			return name
		}
	}
	return c.cfg.Name
}

// recordEffects records the effects of c that a story shows: retransmitted pings, indirect probes,
// events about other nodes, name conflicts and refutations.
func (s *story) recordEffects(c *testCore, fx *effects) {
	node := s.displayName(c)
	for _, p := range fx.packets {
		var item decodedMessage
		require.NoError(s.t, item.decode(compoundParts(p.msg)[0]))
		seq := item.ping.SeqNo
		if probe := c.pinger.findProbe(seq); probe != nil {
			seq = probe.seq // a retransmission may have another sequence number
		}
		pingKey := fmt.Sprint(node, seq)
		switch {
		case item.msg.kind() == indirectPingMsg:
			s.record(node, "sent indirect probes (ping-req) for "+item.pingReq.Node.clone())
		case item.msg.kind() != pingMsg:
		case s.sentPings[pingKey]:
			s.record(node, "retransmitted a ping to "+item.ping.Node.clone())
		}
		s.sentPings[pingKey] = item.msg.kind() == pingMsg
	}
	for _, e := range fx.events {
		switch {
		case e.kind == eventConflict:
			s.record(node, "reported a name conflict for "+e.Node.Name)
		case e.Node.Name != c.cfg.Name:
			s.record(node, e.Node.Name+" "+e.Text())
		}
	}
	for _, l := range fx.logs {
		if l.event == accusationRefuted {
			s.record(node, "refuted an accusation")
		}
	}
}

// record adds what a node did or reported to the output of the current command. Each text is
// recorded once per node and command, and nodes that record the same text within a second share
// a line.
func (s *story) record(node, text string) {
	for i := len(s.lines) - 1; i >= 0; i-- {
		l := &s.lines[i]
		switch {
		case l.text != text:
		case slices.Contains(l.nodes, node):
			return
		case s.now.sub(l.at) < time.Second:
			l.nodes = append(l.nodes, node)
			return
		}
	}
	s.lines = append(s.lines, storyLine{s.now, []string{node}, text})
}
