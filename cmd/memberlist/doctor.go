package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/memberlist/memberlist"
)

// patient is a member that doctor examines from here, and what its own list says.
type patient struct {
	line
	node   memberlist.NodeState
	list   *list     // nil if it did not send its list
	err    error     // of asking for the list, on a stream
	silent bool      // it did not answer a ping, by packet
	other  bool      // a node with another name answered there
	here   bool      // its address is one of this machine, and not for this machine alone
	begins time.Time // its certificate; zero without TLS
	ends   time.Time
	runsAt string // where it answers, if it does not do so at the address that it announced
}

// inspect notes for how long the certificate of the node is valid.
func (p *patient) inspect(state tls.ConnectionState) {
	if len(state.PeerCertificates) > 0 {
		p.begins, p.ends = state.PeerCertificates[0].NotBefore, state.PeerCertificates[0].NotAfter
	}
}

// finding is a problem, in words.
type finding struct {
	Kind   string   `json:"kind"`
	Nodes  []string `json:"nodes"`
	Text   string   `json:"text"`
	Advice string   `json:"advice"`
	remove *patient // the member to take out, as the advice says; nil if there is none
}

const (
	examinedAtATime  = 512
	listsAtATime     = 32                  // a list can have megabytes
	journalsOfDoctor = 64                  // besides those of the members on this machine
	certificateEnds  = 14 * 24 * time.Hour // from then on, its end is a finding, if no more than a fifth of its life is left
	firstLook        = time.Second         // for an answer; who is slower is asked once more, with all of the timeout
	secondLook       = 2 * time.Second     // news reaches everybody in this time
	forPackets       = 2 * time.Second     // after the answer on a stream
)

func (c *command) doctor(ctx context.Context, args []string) (int, error) {
	c.clusterFlags()
	sample := c.flags.Int("sample", 64, "`number` of members to examine; 0 means all")
	addrs, err := c.parse(args, 1, 1000)
	if err != nil {
		return 0, err
	}
	for _, addr := range addrs {
		if _, _, err := target(addr); err != nil {
			return 0, err
		}
	}
	pinger, err := c.outsider()
	if err != nil {
		return 0, err
	}
	defer pinger.Shutdown()
	began := time.Now()
	patients, asked, members, err := c.examine(ctx, pinger, addrs, *sample, firstLook)
	if err != nil {
		return 0, err
	}
	findings, forgetAt := diagnose(patients, asked...), addrs[0]
	by := searcher(patients)
	if by != "" {
		forgetAt, addrs = by, append(addrs, by)
	}
	if members > 0 && (by != "" || len(findings) > 0) { // a change may be on its way
		c.progress("Found a possible problem. Checking again, for up to %v…", secondLook+c.timeout)
		select {
		case <-time.After(time.Until(began.Add(secondLook))):
		case <-ctx.Done():
			return 0, ctx.Err()
		}
		if patients, asked, members, err = c.examine(ctx, pinger, addrs, *sample, c.timeout); err != nil {
			return 0, err
		}
		findings = diagnose(patients, asked...)
	}
	if len(findings) == 0 {
		if findings = c.checkJournals(ctx, patients, asked); ctx.Err() != nil {
			return 0, ctx.Err()
		}
	}
	for i := range findings { // only the second line of an advice is a command, whatever the names of nodes are
		f := &findings[i]
		f.Text, f.Advice = printable(f.Text), printable(f.Advice)
		if f.remove != nil {
			f.Advice += "\nmemberlist forget " + accessFlags(c.flags) + quoted(forgetAt) + f.remove.asArgument()
		}
	}
	status, examined := exitGood, len(patients)
	if outside(patients) {
		examined = 0
	} else if members > 0 { // an address that was given need not be of a member
		examined = min(examined, members)
	}
	if len(findings) > 0 {
		status = exitBad
	}
	if c.json {
		return status, c.printJSON(map[string]any{
			"version": jsonVersion, "addr": addrs[0], "members": members, "examined": examined, "findings": findings,
		}, "  ")
	}
	c.printFindings(findings, asked, members, examined)
	if len(findings) == 0 && examined > 1 {
		fmt.Fprint(c.out, untested(patients))
	}
	if slices.ContainsFunc(patients, func(p *patient) bool { return p.node.State == memberlist.StateDead }) {
		fmt.Fprintf(c.out, "\nTo find out why members died, run: memberlist why %s%s\n", accessFlags(c.flags), quoted(forgetAt))
	}
	return status, nil
}

// printFindings prints the findings as text.
func (c *command) printFindings(findings []finding, asked []*patient, members, examined int) {
	switch {
	case members == 0:
		fmt.Fprintln(c.out, "No node returned a member list.")
	case examined == 0:
		var at []string
		for _, p := range asked {
			at = append(at, printable(p.Name))
		}
		fmt.Fprintf(c.out, "%s %s %s, but their advertised addresses are unreachable from here, as is usual through a tunnel.\n"+
			"This report is based only on %s. To examine the members, run doctor on a host that can reach them.\n",
			several(at), verb(at, "lists", "list"), count(members, "member"), verb(at, "that list", "those lists"))
	default:
		fmt.Fprintf(c.out, "Found %s and examined %d from this host.\n", count(members, "member"), examined)
	}
	for _, f := range findings {
		fmt.Fprintf(c.out, "\n%s\n  → %s\n", f.Text, strings.Replace(f.Advice, "\n", "\n    ", 1))
	}
	switch {
	case len(findings) > 0:
	case examined == 0:
		fmt.Fprintln(c.out, "No problem found: no member is listed as suspect or dead.")
	default:
		checked := "the node responds"
		if examined > 1 {
			checked = fmt.Sprintf("these %d nodes agree on the member list and respond", examined)
		}
		fmt.Fprintf(c.out, "No problem found: %s to pings and streams.\n"+
			"Nodes outside the member list were not checked. To check one, add its address to this command.\n", checked)
	}
}

// untested says which members were asked without passing the firewall of their machine, if others have to pass it.
func untested(patients []*patient) string {
	var names []string
	for _, p := range patients {
		if p.here {
			names = append(names, printable(p.Name))
		}
	}
	if len(names) == 0 || len(names) == len(patients) {
		return ""
	}
	return "To test whether other hosts can reach " + several(names) + " on this host, run doctor on another host.\n"
}

// searcher returns the address of a member that lists a dead one which the nodes that were asked first do not
// list, or "". Those may run hashicorp/memberlist, which soon drops the dead.
func searcher(patients []*patient) string {
	known := make(map[string]bool)
	for _, p := range patients {
		known[p.Name] = true
	}
	for _, p := range patients {
		for name, state := range p.list.all() {
			if state == memberlist.StateDead && !known[name] {
				return p.Addr
			}
		}
	}
	return ""
}

// askAll asks nodes for their lists, all at the same time. It returns the number of members in these, the members
// together with the nodes that gave no list, and all that were asked. The first address that gives a list changes places
// with addrs[0].
func (c *command) askAll(ctx context.Context, addrs []string, limit time.Duration) (members int, patients, asked []*patient, err error) {
	began, found, asked := time.Now(), make([]*memberlist.PeekResult, len(addrs)), make([]*patient, len(addrs))
	limited, cancel := context.WithTimeout(ctx, c.timeout) // without any list there is nothing to examine
	defer cancel()
	var all sync.WaitGroup
	for i, addr := range addrs {
		p := &patient{line: line{Name: addr}}
		asked[i] = p
		all.Go(func() {
			name, at := splitName(addr)
			if found[i], p.err = c.lookNamed(limited, name, at, p.inspect, nil); p.err == nil {
				time.AfterFunc(time.Until(began.Add(limit)), cancel)
			}
		})
	}
	all.Wait()
	listed, names := make(map[[2]string]bool), newRoll()
	for i, list := range found {
		if asked[i].err == nil {
			asked[i].list = names.enter(list.Nodes)
		}
		for i := range nodes(list) {
			n := &list.Nodes[i]
			if at := [2]string{n.Name, n.Address()}; n.State != memberlist.StateLeft && !listed[at] {
				listed[at] = true
				patients = append(patients, &patient{line: lineOf(n), node: *n})
			}
		}
	}
	for _, p := range asked {
		_, p.Addr, _ = target(p.Name)
		to, unknown := net.ResolveTCPAddr("tcp", p.Addr)
		if unknown == nil {
			p.Addr = to.String()
		}
		if len(listed) == 0 && (unknown != nil || !p.unanswered() && !p.invalid()) { // the address or a flag is wrong
			return 0, nil, nil, p.err
		}
		if p.err != nil && !slices.ContainsFunc(patients, func(other *patient) bool { return other.Addr == p.Addr }) { // this is what is wrong
			patients = append(patients, p)
		}
	}
	if first := slices.IndexFunc(asked, func(p *patient) bool { return p.err == nil }); first > 0 {
		addrs[0], addrs[first] = addrs[first], addrs[0]
	}
	return len(listed), patients, asked, nil
}

// nodes returns how many nodes a list has, which can be missing.
func nodes(list *memberlist.PeekResult) int {
	if list == nil {
		return 0
	}
	return len(list.Nodes)
}

// examine asks nodes for their lists, and the members in these for theirs. These nodes and those that
// are not alive come first, and of the others a random sample. Each has some time to answer. asked are those of the
// addresses that gave a list.
func (c *command) examine(ctx context.Context, pinger *memberlist.Memberlist, addrs []string, sample int, limit time.Duration) (patients, asked []*patient, members int, err error) {
	members, patients, asked, err = c.askAll(ctx, addrs, limit)
	if err != nil {
		return nil, nil, 0, err
	}
	given := make(map[string]bool)
	for _, p := range asked {
		given[p.Addr] = true
	}
	asked = slices.DeleteFunc(asked, func(p *patient) bool { return p.err != nil })
	if members == 0 { // there is no second look
		limit = c.timeout
	}
	if sample > 0 && len(patients) > sample {
		rand.Shuffle(len(patients), func(i, j int) { patients[i], patients[j] = patients[j], patients[i] })
		urgency := func(p *patient) int {
			if given[p.Addr] {
				return math.MaxInt
			}
			return int(p.node.State)
		}
		slices.SortStableFunc(patients, func(a, b *patient) int { return cmp.Compare(urgency(b), urgency(a)) })
		patients = patients[:sample]
	}
	for _, p := range patients {
		delete(given, p.Addr)
	}
	unlisted := slices.Collect(maps.Keys(given)) // who answers there has announced another address
	e := &examination{command: c, pinger: pinger, limit: limit, unlisted: unlisted, names: newRoll(), lists: make(chan struct{}, listsAtATime)}
	places := make(chan struct{}, examinedAtATime)
	own, _ := net.InterfaceAddrs() // without them, no member is known to be here
	var all sync.WaitGroup
	for _, p := range patients {
		p.here = p.isAt(own)
		all.Go(func() {
			places <- struct{}{}
			defer func() { <-places }()
			e.examine(ctx, p)
		})
	}
	all.Wait()
	slices.SortFunc(patients, func(a, b *patient) int { return strings.Compare(a.Name, b.Name) })
	return patients, asked, members, ctx.Err()
}

// examination is one look at all members.
type examination struct {
	*command
	pinger   *memberlist.Memberlist
	limit    time.Duration // for an answer
	unlisted []string      // addresses that were given, and that no list has
	names    *roll
	lists    chan struct{} // a place for each list that is being read
}

func (e *examination) examine(ctx context.Context, p *patient) {
	at, err := netip.ParseAddrPort(p.Addr)
	if err != nil {
		p.silent, p.err = true, cmp.Or(p.err, fmt.Errorf("invalid address %s", p.Addr))
		return
	}
	limited, cancel := context.WithTimeout(ctx, e.limit)
	defer cancel()
	var packets sync.WaitGroup
	var byName, byAddress bool
	packets.Go(func() { byName = e.answers(limited, p.node.Name, at) })
	if p.node.Name != "" {
		packets.Go(func() { byAddress = e.answers(limited, "", at) })
	}
	elsewhere := make(chan string, len(e.unlisted))
	for _, addr := range e.unlisted {
		if at, err := netip.ParseAddrPort(addr); err == nil && p.node.Name != "" {
			packets.Go(func() {
				if e.answers(limited, p.node.Name, at) {
					elsewhere <- addr
				}
			})
		}
	}
	if p.err == nil {
		p.err = e.readList(ctx, p)
	}
	time.AfterFunc(forPackets, cancel)
	packets.Wait()
	p.silent = !byName
	p.other = p.silent && byAddress
	if p.silent && len(elsewhere) > 0 {
		p.runsAt = <-elsewhere
	}
}

// answers reports whether a node answers a ping. A packet can be lost, so there are several.
func (e *examination) answers(ctx context.Context, name string, at netip.AddrPort) bool {
	for wait := 500 * time.Millisecond; ctx.Err() == nil; wait *= 2 {
		ping, cancel := context.WithTimeout(ctx, wait)
		_, err := e.pinger.PingContext(ping, name, udpAddr(at))
		cancel()
		if err == nil {
			return true
		}
	}
	return false
}

// readList gets the list of a member. Few lists are read at the same time, but those who cannot be reached do not hold
// up the others, and the time for an answer begins when it is asked for.
func (e *examination) readList(ctx context.Context, p *patient) error {
	limited, cancel := context.WithTimeout(ctx, e.limit)
	defer cancel()
	conn, failed := new(net.Dialer).DialContext(limited, "tcp", p.Addr)
	if failed == nil {
		e.lists <- struct{}{}
		defer func() { <-e.lists }()
		limited, cancel = context.WithTimeout(ctx, e.limit)
		defer cancel()
	}
	found, err := e.lookNamed(limited, p.node.Name, p.Addr, p.inspect, func(ctx context.Context, addr string) (net.Conn, error) {
		if first := conn; first != nil || failed != nil {
			conn = nil
			return first, failed
		}
		return new(net.Dialer).DialContext(ctx, "tcp", addr) // it is asked again, with another key
	})
	if conn != nil { // it was not asked
		_ = conn.Close()
	}
	if err == nil {
		p.list = e.names.enter(found.Nodes)
	}
	return err
}
