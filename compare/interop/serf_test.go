package interop_test

// This file tests a cluster of Serf agents that are built with different libraries.

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/compare/interop/child"
)

const agentPackage = "github.com/memberlist/memberlist/compare/interop/serfagent"

// TestSerf exercises all of Serf's features in one cluster of four agents. Two are built with
// v0.7.0, and two with this library through a replace directive.
func TestSerf(t *testing.T) {
	s := newSerfCluster(t)
	for _, part := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"peek", s.peek},
		{"user events", s.userEvents},
		{"queries", s.queries},
		{"tags", s.tags},
		{"key rotation", s.rotateKeys},
		{"leave", s.leave},
		{"reconnect", s.reconnect},
	} {
		t.Run(part.name, func(t *testing.T) {
			s.t = t
			part.run(t)
		})
	}
}

// TestSerfLeaveOutlastsRejoinLoopInMixedPool lets an agent of this library leave while its loop keeps
// joining an agent of v0.7.0, which runs at the address of a failed member.
func TestSerfLeaveOutlastsRejoinLoopInMixedPool(t *testing.T) {
	if testing.Short() {
		t.Skip("-short: package dropin tests the same without v0.7.0")
	}
	s := newSerfCluster(t)
	crashed := s.procs["a2"]
	crashed.Kill()
	s.awaitStatuses("a2", "alive", "alive", "failed", "alive")
	s.start(crashed.binary, "a3", crashed.ip)
	s.mustRun("a3", "join", s.addr("a1"))
	s.poll("b2 lists a3", func() bool { return s.mustRun("b2", "members").Members["a3"].Status == "alive" })

	s.mustRun("b2", "leave")
	numJoins := func() int { return strings.Count(s.procs["b2"].Log.String(), "attempting reconnect") }
	numJoinsAtLeave := numJoins()
	s.poll("b2 joins three more times", func() bool { return numJoins() > numJoinsAtLeave+3 })
	for _, name := range []string{"a1", "b1", "a3"} {
		s.poll(name+" sees the leave", func() bool { return s.mustRun(name, "members").Members["b2"].Status == "left" })
		events := s.mustRun(name, "events").Lines
		events = slices.DeleteFunc(events, func(event string) bool { return !strings.HasSuffix(event, " b2") })
		require.Equal(t, []string{"member-join b2", "member-leave b2"}, events, name)
	}
}

// newSerfCluster starts four agents, and waits until they list each other. The agents a1 and a2 run
// v0.7.0, and b1 and b2 run this library.
func newSerfCluster(t *testing.T) *serfCluster {
	dir := t.TempDir()
	kinds := []string{filepath.Join(dir, "agent-theirs"), filepath.Join(dir, "agent-ours")}
	child.Go(t, "", "build", "-o", kinds[0], agentPackage)
	child.Go(t, "", "build", "-modfile", child.DropInModfile(t), "-mod=mod", "-o", kinds[1], agentPackage)

	s := &serfCluster{t: t, top: t, dir: dir, keys: []string{testKey(1), testKey(2)}}
	s.port = freePort(t, "127.200.0.1")
	for i, name := range []string{"a1", "b1", "a2", "b2"} {
		s.start(kinds[i%2], name, fmt.Sprintf("127.200.%d.1", i))
		if i > 0 {
			response := s.mustRun(name, "join", s.addr(s.order[i-1]))
			require.Equal(t, 1, response.Count)
		}
	}
	s.awaitStatuses("", "alive", "alive", "alive", "alive")
	return s
}

func testKey(fill byte) string {
	return base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{fill}, 32))
}

// serfCluster holds the running agents.
type serfCluster struct {
	t     *testing.T // the running subtest
	top   *testing.T
	dir   string
	port  int
	keys  []string
	order []string
	procs map[string]*serfProcess
}

type serfProcess struct {
	*child.Process
	binary, name, ip string
}

type serfResponse struct {
	Error   string
	Lines   []string
	Members map[string]struct {
		Status string
		Tags   map[string]string
	}
	Count int
}

func (s *serfCluster) addr(name string) string { return fmt.Sprintf("%s:%d", s.procs[name].ip, s.port) }

// start starts an agent, which may replace a stopped agent of the same name.
func (s *serfCluster) start(binary, name, ip string) {
	s.t.Helper()
	if s.procs == nil {
		s.procs = make(map[string]*serfProcess)
	}
	if s.procs[name] == nil {
		s.order = append(s.order, name)
	}
	// The process has to outlive the running subtest.
	process := child.Start(s.top, binary, "-name", name, "-bind", ip, "-port", fmt.Sprint(s.port), "-key", s.keys[0],
		"-tags", fmt.Sprintf(`{"kind":%q}`, name[:1]), "-snapshot", filepath.Join(s.dir, name+".snap"))
	s.procs[name] = &serfProcess{process, binary, name, ip}
	s.mustRun(name, "members") // responds once the agent is listening
}

// mustRun sends a command to the named agent, and fails the test if the command fails.
func (s *serfCluster) mustRun(name string, command ...string) (response serfResponse) {
	s.t.Helper()
	p := s.procs[name]
	p.command(s.t, command...)
	p.Read(s.t, &response, fmt.Sprint(name, command))
	require.Empty(s.t, response.Error, "%s %v\n%s", name, command, &p.Log)
	return response
}

func (p *serfProcess) command(t *testing.T, command ...string) {
	t.Helper()
	line, err := json.Marshal(command)
	require.NoError(t, err)
	p.WriteLine(t, string(line))
}

// poll waits until the condition holds, and fails the test after a minute.
func (s *serfCluster) poll(what string, holds func() bool) {
	s.t.Helper()
	deadline := time.Now().Add(time.Minute)
	for !holds() {
		if time.Now().After(deadline) {
			for _, p := range s.procs {
				s.t.Logf("%s:\n%s", p.name, &p.Log)
			}
			require.FailNow(s.t, "timed out after a minute waiting for: "+what)
		}
		<-time.After(20 * time.Millisecond)
	}
}

// awaitStatuses waits until every agent but the one named except reports the wanted statuses, in
// the order of s.order.
func (s *serfCluster) awaitStatuses(except string, want ...string) {
	s.t.Helper()
	for _, name := range s.order {
		if name == except {
			continue
		}
		s.poll(fmt.Sprintf("%s sees %v", name, want), func() bool {
			members := s.mustRun(name, "members").Members
			for i, other := range s.order {
				if members[other].Status != want[i] {
					return false
				}
			}
			return true
		})
	}
}

// peek reads each agent's member list with Peek. The list must be complete, and the request must
// not change the agent's members.
func (s *serfCluster) peek(t *testing.T) {
	key, err := base64.StdEncoding.DecodeString(s.keys[0])
	require.NoError(t, err)
	ring, err := memberlist.NewKeyring(nil, key)
	require.NoError(t, err)
	for _, name := range s.order {
		got, err := memberlist.Peek(t.Context(), s.addr(name), memberlist.PeekOptions{Keyring: ring})
		require.NoError(t, err)
		require.Len(t, got.Nodes, len(s.order))
		require.NotZero(t, got.UserStateLen, "Serf's user state (clocks and events)")
		require.Len(t, s.mustRun(name, "members").Members, len(s.order))
	}
}

func (s *serfCluster) userEvents(t *testing.T) {
	for _, from := range s.order {
		s.mustRun(from, "event", "deploy", "by "+from)
		for _, name := range s.order {
			s.poll(name+" receives the deploy event from "+from, func() bool {
				return slices.Contains(s.mustRun(name, "events").Lines, "user deploy by "+from)
			})
		}
	}
}

func (s *serfCluster) queries(t *testing.T) {
	for _, from := range s.order {
		var want []string
		for _, name := range s.order {
			want = append(want, name+" received hello from "+from)
		}
		slices.Sort(want)
		response := s.mustRun(from, "query", "greet", "hello from "+from)
		require.Equal(t, want, response.Lines, from)
		require.Equal(t, len(s.order), response.Count, "acks to "+from)
	}
}

func (s *serfCluster) tags(t *testing.T) {
	for _, from := range s.order {
		want := "role of " + from
		s.mustRun(from, "tags", fmt.Sprintf(`{"role":%q,"long":%q}`, want, strings.Repeat("x", 400)))
		for _, name := range s.order {
			s.poll(name+" sees the tags of "+from, func() bool {
				return s.mustRun(name, "members").Members[from].Tags["role"] == want
			})
		}
	}
}

// rotateKeys rotates to the second key through an agent of this library, and back through an agent
// of v0.7.0.
func (s *serfCluster) rotateKeys(t *testing.T) {
	for i, from := range []string{"b1", "a1"} {
		old, fresh := s.keys[i], s.keys[1-i]
		for _, command := range [][]string{{"install-key", fresh}, {"use-key", fresh}, {"remove-key", old}} {
			require.Equal(t, len(s.order), s.mustRun(from, command...).Count, "%v sent through %s", command[0], from)
		}
		require.Equal(t, []string{fmt.Sprintf("%s %d", fresh, len(s.order))}, s.mustRun(from, "list-keys").Lines)
	}
	s.awaitStatuses("", "alive", "alive", "alive", "alive")
}

// leave makes one agent of each library leave and then restart.
func (s *serfCluster) leave(t *testing.T) {
	for i, name := range []string{"a2", "b2"} {
		p := s.procs[name]
		s.mustRun(name, "leave")
		want := []string{"alive", "alive", "alive", "alive"}
		want[2+i] = "left"
		s.awaitStatuses(name, want...)
		p.command(t, "quit")
		require.NoError(t, p.Wait(), "%s", &p.Log)
		s.start(p.binary, name, p.ip)
		s.mustRun(name, "join", s.addr([]string{"b1", "a1"}[i]))
		s.awaitStatuses("", "alive", "alive", "alive", "alive")
	}
}

// reconnect kills one agent of each library. The others see it fail and keep trying to reconnect.
// It restarts without its snapshot and does not join, so it returns only through those attempts.
func (s *serfCluster) reconnect(t *testing.T) {
	for i, name := range []string{"a2", "b2"} {
		p := s.procs[name]
		p.Kill()
		want := []string{"alive", "alive", "alive", "alive"}
		want[2+i] = "failed"
		s.awaitStatuses(name, want...)
		require.NoError(t, os.Remove(filepath.Join(s.dir, name+".snap")))
		s.awaitNoPackets(name)
		s.start(p.binary, name, p.ip)
		s.awaitStatuses("", "alive", "alive", "alive", "alive")
	}
}

// awaitNoPackets waits until a stopped agent's address has not received a packet for two probe
// intervals. If the agent restarted earlier, it could refute a dead message that is still being
// gossiped. Serf would then stop reconnecting, and the agent would not know its peers until a
// periodic push/pull happened to select it.
func (s *serfCluster) awaitNoPackets(name string) {
	s.t.Helper()
	conn, err := net.ListenPacket("udp", s.addr(name))
	require.NoError(s.t, err)
	defer conn.Close()
	s.poll("the packets to "+name+" end", func() bool {
		require.NoError(s.t, conn.SetReadDeadline(time.Now().Add(time.Second)))
		_, _, err := conn.ReadFrom(make([]byte, 1))
		return errors.Is(err, os.ErrDeadlineExceeded)
	})
}
