package main

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/memberlist/memberlist"
)

// diagnose returns what is wrong, the most serious first. asked are the addresses that were given and sent a list.
func diagnose(patients []*patient, asked ...*patient) []finding {
	findings := []finding{}
	if outside(patients) {
		for _, p := range patients {
			findings = append(findings, p.lost()...)
			if p.node.Name == "" { // the address was given, so it should answer from here
				findings = append(findings, p.faults(patients)...)
			}
		}
		return append(findings, missing(asked)...)
	}
	var healthy []string
	for i, p := range patients {
		if i == 0 || patients[i-1].Name != p.Name {
			findings = append(findings, p.namesakes(patients)...)
		}
		if _, ok := p.unreachable(patients); !ok {
			healthy = append(healthy, p.Name)
		}
		findings = append(findings, p.faults(patients)...)
	}
	findings = append(fromHere(findings, patients), accused(healthy, patients)...)
	findings = append(findings, incompatible(patients)...)
	return append(findings, missing(patients)...)
}

// fromHere names this machine first if all members on other machines fail in the same way. The findings about each of
// them stay only if these may be down.
func fromHere(findings []finding, patients []*patient) []finding {
	var names []string
	kind, reached := "", slices.ContainsFunc(patients, (*patient).answersFromAfar)
	for _, p := range patients {
		if p.node.Name == "" || p.here || p.isLocal() {
			continue
		}
		f, _ := p.unreachable(patients)
		if f.Kind == "silent" && reached { // this one is down, which says nothing about the way to the others
			continue
		}
		if kind = cmp.Or(kind, f.Kind); f.Kind != kind || !slices.Contains([]string{"udp", "tcp", "silent"}, kind) || p.invalid() {
			return findings
		}
		names = append(names, p.Name)
	}
	if len(names) < 2 {
		return findings
	}
	first := finding{kind, names, "From here, no member on another machine answers: " + several(names) + ".",
		"Look at the network and the firewall of this machine first, or run doctor on another one. Take nobody out before that.", nil}
	if kind != "silent" {
		fails, works := strings.ToUpper(kind), map[string]string{"udp": "TCP", "tcp": "UDP"}[kind]
		first.Text = fmt.Sprintf("From here, no member on another machine answers on %s, though %s answer on %s.", fails, several(names), works)
		first.Advice = fmt.Sprintf("Look at this machine first: let it reach their ports on %s. If doctor says the same on other machines, open these ports.", fails)
		findings = slices.DeleteFunc(findings, func(f finding) bool { return f.Kind == kind && slices.Contains(names, f.Nodes[0]) })
	}
	return slices.Insert(findings, 0, first)
}

// answersFromAfar reports whether another machine has answered, even if only by refusing a connection.
func (p *patient) answersFromAfar() bool {
	return !p.here && !p.isLocal() && (!p.silent || isRefused(p.err) || !errors.As(p.err, new(*memberlist.UnreachableError)))
}

// isAt reports whether the address of a member is one of these, and other machines may reach it.
func (p *patient) isAt(addrs []net.Addr) bool {
	at, err := netip.ParseAddrPort(p.Addr)
	return err == nil && !p.isLocal() && slices.ContainsFunc(addrs, func(addr net.Addr) bool {
		own, ok := addr.(*net.IPNet)
		return ok && own.IP.Equal(at.Addr().AsSlice())
	})
}

// faults finds what is wrong with the answers of a node, and with its certificate.
func (p *patient) faults(patients []*patient) (findings []finding) {
	if f, ok := p.unreachable(patients); ok && !p.invalid() { // otherwise that is why
		findings = append(findings, f)
	}
	return append(findings, p.certificate()...)
}

// outside reports whether this program reaches none of the living members at its address, although one of them gave its
// list: through a tunnel, or a port that is passed on.
func outside(patients []*patient) bool {
	apart := false
	for _, p := range patients {
		if p.node.Name == "" || p.node.State == memberlist.StateDead {
			continue
		}
		if !p.silent || !p.unanswered() {
			return false
		}
		apart = apart || p.runsAt == ""
	}
	return apart
}

// lost finds a member that did not answer the others, by the list that has it.
func (p *patient) lost() []finding {
	who := fmt.Sprintf("%s at %s", p.Name, p.Addr)
	switch p.node.State {
	case memberlist.StateDead:
		return []finding{{"silent", []string{p.Name}, who + " is dead: it did not answer the other members.", "Start it again. If it will not come back, take it out:", p}}
	case memberlist.StateSuspect:
		return []finding{{"silent", []string{p.Name}, who + " is suspect: it did not answer another member.", "Look again in a minute. It is alive then, or dead.", nil}}
	}
	return nil
}

// group is members about which the same others say the same.
type group struct{ names, by []string }

// groups are by the members that say it.
type groups map[string]*group

func (g groups) of(by []string) *group {
	key := fmt.Sprintf("%q", by)
	if g[key] == nil {
		g[key] = &group{by: by}
	}
	return g[key]
}

// accused finds members that answer from here, and that others see dead or suspect. Those with the same
// accusers are one finding, and so are two groups that accuse each other.
func accused(healthy []string, patients []*patient) (findings []finding) {
	all := make(groups)
	for _, name := range healthy {
		if by := accusers(name, patients); len(by) > 0 {
			g := all.of(by)
			g.names = append(g.names, name)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		names, by := all[key].names, all[key].by
		switch others := all.of(names).names; {
		case differ(names, by, patients):
			findings = append(findings, finding{"accused", names,
				fmt.Sprintf("%s %s from here, but %s %s %s dead or suspect: one side announces an IPv4 address, the other an IPv6 one.",
					several(names), verb(names, "answers", "answer"), several(by), verb(by, "sees", "see"), verb(names, "it", "them")),
				"Each node has to reach the addresses of all others. Set Config.AdvertiseAddr of " + several(names) + " to an address of the kind that " + several(by) + " can use.", nil})
		case len(by) == 1 && len(names) > 1 && !slices.Equal(others, by):
			findings = append(findings, finding{"accused", names,
				fmt.Sprintf("%s answer from here, but %s sees them dead or suspect.", several(names), by[0]),
				"No other examined member does, so look at " + by[0] + " first: at the firewall of its machine, also for what it sends, and at the limits of its container.", nil})
		case !slices.Equal(others, by):
			findings = append(findings, finding{"accused", names,
				fmt.Sprintf("%s %s from here, but %s %s %s dead or suspect.", several(names), verb(names, "answers", "answer"), several(by), verb(by, "sees", "see"), verb(names, "it", "them")),
				fmt.Sprintf("Packets between these nodes and %s are lost, or it had no processor time. Check firewalls on that path, and the limits of its container.", several(names)), nil})
		case names[0] < by[0]:
			findings = append(findings, finding{"accused", slices.Concat(names, by),
				fmt.Sprintf("The cluster is split: %s on one side, %s on the other. All answer from here, but each side sees the other dead or suspect.", several(names), several(by)),
				"Mend the network between the two sides: a firewall, a route or a switch. They then find each other by themselves.", nil})
		}
	}
	return findings
}

// differ reports whether the addresses of two groups of members are of different families.
func differ(some, others []string, patients []*patient) bool {
	families := func(names []string) (v4, v6 bool) {
		for _, p := range patients {
			if at, err := netip.ParseAddrPort(p.Addr); err == nil && slices.Contains(names, p.Name) {
				v4, v6 = v4 || at.Addr().Unmap().Is4(), v6 || !at.Addr().Unmap().Is4()
			}
		}
		return v4, v6
	}
	a4, a6 := families(some)
	b4, b6 := families(others)
	return a4 && !a6 && b6 && !b4 || a6 && !a4 && b4 && !b6
}

// unreachable describes a member that does not answer as it should.
func (p *patient) unreachable(patients []*patient) (finding, bool) {
	about := func(kind, text, advice string) (finding, bool) {
		return finding{kind, []string{p.Name}, text, advice, nil}, true
	}
	orRemove := func(kind, text, advice string) (finding, bool) {
		return finding{kind, []string{p.Name}, text, advice + ", or take it out:", p}, true
	}
	who := fmt.Sprintf("%s at %s", p.Name, p.Addr)
	if p.node.Name == "" {
		who = p.Name
	}
	seen := ""
	if by := accusers(p.Name, patients); len(by) > 0 {
		seen = fmt.Sprintf(" %s %s it dead or suspect.", several(by), verb(by, "sees", "see"))
	}
	var otherName x509.HostnameError
	switch {
	case p.runsAt != "":
		return about("address", fmt.Sprintf("%s announces the address %s, where it does not answer. It runs at %s.%s", p.Name, p.Addr, p.runsAt, seen),
			"Set Config.AdvertiseAddr of "+p.Name+" to an address at which the others reach it.")
	case errors.As(p.err, &otherName):
		return orRemove("certificate", who+" shows a certificate for another name: "+p.reason()+"."+seen,
			"If "+p.Name+" runs there, give it a certificate for its name. If another node has its address now, start "+p.Name+" again")
	case errors.As(p.err, new(x509.UnknownAuthorityError)):
		return about("certificate", who+" shows a certificate of another authority: "+p.reason()+"."+seen,
			"Give it a certificate of the authority that the others have.")
	case p.other:
		return orRemove("replaced", who+" does not answer: a node with another name is there."+seen,
			"Its address was given to another node. Start "+p.Name+" again")
	case errors.Is(p.err, memberlist.ErrDecrypt), errors.Is(p.err, memberlist.ErrEncrypted), errors.Is(p.err, memberlist.ErrNotEncrypted):
		return about("keys", who+" does not accept the key: "+p.reason()+"."+seen, "Give "+p.Name+" the keys of the others.")
	case errors.Is(p.err, memberlist.ErrLabelMismatch):
		return about("label", who+" closes the connection: "+p.reason()+"."+seen, "Give "+p.Name+" the Config.Label of the others. "+orTunnel)
	case p.err != nil && strings.Contains(p.err.Error(), "refuses the certificate"):
		return about("certificate", who+" refuses the certificate of this program: "+p.reason()+"."+seen,
			"If the other nodes accept it, the clock of "+p.Name+" is wrong, or its file of authorities differs. Compare both with those of the others.")
	case p.err != nil && p.silent:
		advice, remove := p.adviceForSilent(patients)
		return finding{"silent", []string{p.Name}, who + " answers neither packets nor streams: " + p.reason() + "." + seen, advice, remove}, true
	case p.silent:
		return about("udp", who+" answers on TCP but not on UDP."+seen, "Open its port for UDP, in the firewall of its machine and on the way.")
	case p.err != nil:
		return about("tcp", who+" answers on UDP but not on TCP: "+p.reason()+"."+seen, "Open its port for TCP, in the firewall of its machine and on the way.")
	}
	return finding{}, false
}

// reason returns the error of asking for the list. Errors repeat the address in front.
func (p *patient) reason() string {
	text := p.err.Error()
	if at := strings.LastIndex(text, p.Addr+": "); at >= 0 {
		text = text[at+len(p.Addr)+2:]
	}
	return strings.TrimPrefix(text, "connect: ")
}

// asArgument returns the name as the last argument of a command, to be copied.
func (p *patient) asArgument() string {
	if strings.HasPrefix(p.Name, "-") {
		return " -- " + quoted(p.Name)
	}
	return " " + quoted(p.Name)
}

// unanswered reports whether the node gave no answer when it was asked for its list. An answer that cannot be read is one.
func (p *patient) unanswered() bool {
	unreachable := (*memberlist.UnreachableError)(nil)
	return errors.Is(p.err, memberlist.ErrTimeout) || errors.As(p.err, &unreachable)
}

// isLocal reports whether only its own machine can reach the address of a member.
func (p *patient) isLocal() bool {
	at, err := netip.ParseAddrPort(p.Addr)
	return err == nil && (at.Addr().IsLoopback() || at.Addr().IsUnspecified() || at.Addr().IsLinkLocalUnicast())
}

// adviceForSilent also returns the member if it may have to be taken out.
func (p *patient) adviceForSilent(patients []*patient) (advice string, remove *patient) {
	unreachable := (*memberlist.UnreachableError)(nil)
	switch {
	case p.node.Name == "": // the address was given, and no list has it
		advice = "Its machine or the network may be down."
		if isRefused(p.err) {
			advice = "The machine answers, but nothing listens at this port: the process has most likely ended. Start it again."
		} else if !errors.As(p.err, &unreachable) {
			advice = "The machine accepts connections, but the process does not answer: it may hang or be stopped. Look at it, or restart it."
		}
		if isReset(p.err) {
			advice += " " + orTunnel
		}
		if !strings.HasSuffix(p.Addr, ":7946") {
			advice += " Or the address is wrong: " + whichPort + "."
		}
		if !slices.ContainsFunc(patients, func(other *patient) bool { return other.node.Name != "" }) {
			advice += " To learn more, add the address of another member: memberlist doctor ADDR ADDR"
		}
		return advice, nil
	case p.isLocal() && slices.ContainsFunc(patients, func(other *patient) bool { return other.err == nil && !other.isLocal() }):
		return "Other machines cannot reach that address. Set Config.AdvertiseAddr of " + p.Name + ".", nil
	case isRefused(p.err):
		return "The machine answers, but nothing listens at this port: the process has most likely ended. Start it again. " +
			"If it will not come back, take it out:", p
	case !errors.As(p.err, &unreachable):
		return "The machine runs and accepts connections, but the process does not answer: it hangs, or somebody has stopped it. Look at it, or restart it.", nil
	}
	return "Its machine or the network may be down, or it runs at another address: find its machine, and give doctor that address too. " +
		"Only if you know that it has ended, take it out:", p
}

// isReset reports whether a connection was accepted, and then broken off by the other side.
func isReset(err error) bool {
	const windows = syscall.Errno(10054)
	return errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) || runtime.GOOS == "windows" && errors.Is(err, windows)
}

// isRefused reports whether nobody listens at an address. Windows has a number of its own for that.
func isRefused(err error) bool {
	const windows = syscall.Errno(10061)
	return errors.Is(err, syscall.ECONNREFUSED) || runtime.GOOS == "windows" && errors.Is(err, windows)
}

// namesakes finds other addresses at which there is a node of the same name: it answers there, or lists have it. The
// finding is with the first address.
func (p *patient) namesakes(patients []*patient) []finding {
	lists, twin := make(map[string]int), "" // how many have each address
	found := func(addr string) {
		if addr != p.Addr {
			twin = cmp.Or(twin, addr)
		}
	}
	for _, other := range patients {
		if other.Name == p.Name && other.node.Name != "" && !other.silent {
			found(other.Addr)
		}
		if state, addr, listed := other.list.get(p.Name); listed && state != memberlist.StateLeft && state != memberlist.StateDead {
			lists[addr]++
			found(addr)
		}
	}
	if twin == "" {
		return nil
	}
	advice, few, many := "Give each node a Config.Name of its own.", p.Addr, twin
	if lists[few] > lists[many] {
		few, many = many, few
	}
	if lists[few] < lists[many] {
		advice = fmt.Sprintf("Give the one at %s another Config.Name: most nodes list the one at %s.", few, many)
	}
	return []finding{{"name", []string{p.Name},
		fmt.Sprintf("Two nodes have the name %s: one is at %s, the other at %s.", p.Name, p.Addr, twin), advice, nil}}
}

// certificate judges the time in which the certificate of a member is valid, by the clock of this machine.
func (p *patient) certificate() []finding {
	at := func(t time.Time) string { return t.UTC().Format("2006-01-02 at 15:04 UTC") }
	text, advice := "", "Replace it."
	switch left := time.Until(p.ends); {
	case p.ends.IsZero():
		return nil
	case left < 0:
		text = fmt.Sprintf("The certificate of %s ended on %s. The other nodes refuse it.", p.Name, at(p.ends))
	case time.Now().Before(p.begins):
		text = fmt.Sprintf("The certificate of %s is not valid before %s, and here it is %s.", p.Name, at(p.begins), at(time.Now()))
		advice = "A clock is wrong: compare those of this machine, of " + p.Name + " and of the machine that issued the certificate. If it is the last one, replace the certificate."
	case left <= min(p.ends.Sub(p.begins)/5, certificateEnds):
		text = fmt.Sprintf("The certificate of %s ends on %s. Then the other nodes refuse it.", p.Name, at(p.ends))
	default:
		return nil
	}
	return []finding{{"certificate", []string{p.Name}, text, advice, nil}}
}

// invalid reports whether the certificate of a member is out of date, or not valid yet. That explains why it does not answer.
func (p *patient) invalid() bool {
	return !p.ends.IsZero() && (time.Now().After(p.ends) || time.Now().Before(p.begins))
}

// accusers returns the members whose lists have a node as suspect or dead.
func accusers(name string, patients []*patient) (by []string) {
	for _, p := range patients {
		if state, _, listed := p.list.get(name); listed && (state == memberlist.StateSuspect || state == memberlist.StateDead) {
			if len(by) == 0 || by[len(by)-1] != p.Name { // two nodes can have one name
				by = append(by, p.Name)
			}
		}
	}
	return by
}

// incompatible finds members that speak a version that others do not understand.
func incompatible(patients []*patient) (findings []finding) {
	for _, p := range patients {
		for _, other := range patients {
			a, b := &p.node, &other.node
			if a.Name == "" || b.Name == "" { // its list is unknown
				continue
			}
			if a.PCur < b.PMin || a.PCur > b.PMax || a.DCur < b.DMin || a.DCur > b.DMax {
				findings = append(findings, finding{"version", []string{p.Name, other.Name},
					fmt.Sprintf("%s speaks protocol %d and version %d of the program, which %s does not understand.", p.Name, a.PCur, a.DCur, other.Name),
					"Update the older program, or set Config.ProtocolVersion and DelegateProtocolVersion to what all understand.", nil})
				break
			}
		}
	}
	return findings
}

// missing finds living members that some lists do not have. Lists that lack the same members are
// one finding.
func missing(patients []*patient) (findings []finding) {
	living := make(map[string]bool)
	for _, p := range patients {
		for name, state := range p.list.all() {
			if state == memberlist.StateAlive || state == memberlist.StateSuspect {
				living[name] = true
			}
		}
	}
	names := slices.Sorted(maps.Keys(living))
	all := make(groups) // of those that lack the same
	for _, p := range patients {
		var lost []string
		for _, name := range names {
			if _, _, listed := p.list.get(name); !listed && p.list != nil {
				lost = append(lost, name)
			}
		}
		if len(lost) > 0 {
			g := all.of(lost)
			g.names = append(g.names, p.Name)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		names, lost := all[key].names, all[key].by
		text := fmt.Sprintf("%s %s not list %s, which others list.", several(names), verb(names, "does", "do"), several(lost))
		if slices.Equal(all.of(names).names, lost) {
			if lost[0] < names[0] { // one finding for both sides
				continue
			}
			text = fmt.Sprintf("There are two clusters, which do not list each other: %s on one side, %s on the other.", several(names), several(lost))
		}
		findings = append(findings, finding{"views", names, text,
			"The cluster may be split: these parts cannot reach each other, or never met. Join one with the other, or set Config.Seeds. A Config.CIDRsAllowed that leaves a node out has the same effect.", nil})
	}
	return findings
}

// several lists names in a sentence, at most five of them.
func several(names []string) string {
	const shown = 5
	switch n := len(names); {
	case n <= 1:
		return strings.Join(names, "")
	case n > shown:
		return fmt.Sprintf("%s and %d others", strings.Join(names[:shown-1], ", "), n-shown+1)
	}
	return strings.Join(names[:len(names)-1], ", ") + " and " + names[len(names)-1]
}

func verb(who []string, one, more string) string {
	if len(who) == 1 {
		return one
	}
	return more
}
