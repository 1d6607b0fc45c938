package search

// This file implements the steps that forge, replay or mutate messages. Each sends Step.Items
// messages within Step.For.

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	"github.com/memberlist/memberlist/compare/internal/simnet"
	"github.com/memberlist/memberlist/compare/internal/wire"
)

// attacker knows the cluster's key and label. It sends from its own address or spoofs the address
// of a member.
type attacker struct {
	sim    *simulation
	rng    *rand.Rand
	sender simnet.Sender

	farShare float64 // the fraction of incarnations that lie outside the window of the receiver
}

// attack repeatedly calls act with a random running node, and sends that node the message that act
// returns, if any.
func (s *simulation) attack(st Step, act func(a *attacker, victim *process) []byte) {
	defer s.history.beginFault(disturbance, everyNode)()
	end := s.Net.Listen(s.Net.NewAddr())
	defer end.Close()
	a := &attacker{sim: s, rng: s.randomFor(st), sender: end, farShare: st.Share}
	if !s.setup.usesDatagrams() {
		a.sender = simnet.StreamsOnly{Host: end}
	}
	go end.Serve(func(c net.Conn) { c.Close() })
	for range st.Items {
		if running := s.Running(); len(running) > 0 {
			victim := running[a.rng.IntN(len(running))]
			if msg := act(a, victim); msg != nil {
				a.send(victim, msg)
			}
		}
		time.Sleep(st.For / time.Duration(st.Items))
	}
}

// send encrypts and labels a message, and sends it.
func (a *attacker) send(victim *process, msg []byte) {
	s := a.sim
	s.Logf("to %s: %.300q", victim.Name, msg)
	label := s.setup.config.Label
	if key := s.key(); key != nil {
		msg = wire.Seal(key, []byte(label), msg)
	}
	if label != "" {
		msg = wire.Label(label, msg)
	}
	a.sendRaw(victim, msg)
}

// sendRaw sends a packet. Half of the packets come from the address of a member.
func (a *attacker) sendRaw(victim *process, packet []byte) {
	sender := a.sender
	if running := a.sim.Running(); a.sim.setup.usesDatagrams() && len(running) > 0 && a.rng.IntN(2) == 0 {
		sender = running[a.rng.IntN(len(running))].Endpoint
	}
	_, _ = sender.Send(packet, victim.Addr.String())
}

// key returns the primary key, or nil if there is none.
func (s *simulation) key() []byte {
	if keys := s.Keys(); len(keys) > 0 {
		return keys[0]
	}
	return nil
}

// subject returns a random member's name, its address, and the highest incarnation it has had.
func (a *attacker) subject() (name string, addr netip.AddrPort, incarnation uint32) {
	s := a.sim
	p := s.Process(a.rng.IntN(s.setup.Nodes))
	s.mu.Lock()
	defer s.mu.Unlock()
	return p.Name, p.Addr, s.slots[p.Number].maxIncarnation
}

// incarnation returns a value near the current incarnation, and rarely one far above it.
func (a *attacker) incarnation(now uint32) uint32 {
	if a.rng.Float64() < a.farShare {
		return now + 1<<31
	}
	switch a.rng.IntN(8) {
	case 0:
		return now + a.rng.Uint32N(1000)
	case 1:
		return a.rng.Uint32N(now + 1)
	}
	return now + a.rng.Uint32N(3)
}

// forgeName returns a new name that does not belong to any node.
func (a *attacker) forgeName() string {
	a.sim.mu.Lock()
	defer a.sim.mu.Unlock()
	a.sim.numForgedNames++
	return fmt.Sprintf("ghost%d", a.sim.numForgedNames)
}

// forgeAccusations sends forged suspect, dead and leave messages.
func (s *simulation) forgeAccusations(st Step) {
	s.attack(st, func(a *attacker, _ *process) []byte {
		name, _, incarnation := a.subject()
		from, _, _ := a.subject()
		switch incarnation = a.incarnation(incarnation); a.rng.IntN(3) {
		case 0:
			if from != name {
				return wire.Dead(name, incarnation, from)
			}
		case 1:
			return wire.Dead(name, incarnation, name)
		}
		return wire.Suspect(name, incarnation, from)
	})
}

// forgeIdentities sends forged alive messages that give members different metadata or a different
// address.
func (s *simulation) forgeIdentities(st Step) {
	s.attack(st, func(a *attacker, _ *process) []byte {
		name, addr, incarnation := a.subject()
		ip := addr.Addr().AsSlice()
		if a.rng.IntN(2) == 0 {
			ip[1]++
		}
		return wire.Alive(wire.Member{Name: name, Addr: ip, Port: addr.Port(), Meta: []byte("forged"), Incarnation: a.incarnation(incarnation)})
	})
}

// forgeNodes sends alive messages about nodes that do not exist.
func (s *simulation) forgeNodes(st Step) {
	s.attack(st, func(a *attacker, _ *process) []byte {
		return wire.Alive(wire.Member{Name: a.forgeName(), Addr: []byte{10, 99, 0, 1}, Port: 7946, Incarnation: 1 + a.rng.Uint32N(5)})
	})
}

// replayPackets resends captured packets.
func (s *simulation) replayPackets(st Step) {
	s.attack(st, func(a *attacker, victim *process) []byte {
		if packet := s.captured.draw(a.rng); packet != nil {
			a.sendRaw(victim, packet)
		}
		return nil
	})
}

// mutatePackets decrypts captured packets, corrupts some bytes, and sends them encrypted again.
func (s *simulation) mutatePackets(st Step) {
	s.mu.Lock()
	s.numForgedNames += st.Items // a corrupted name counts as a new name
	s.mu.Unlock()
	s.attack(st, func(a *attacker, _ *process) []byte {
		msg := a.open(s.captured.draw(a.rng))
		if len(msg) == 0 {
			return nil
		}
		for range 1 + a.rng.IntN(4) {
			switch i := a.rng.IntN(len(msg)); a.rng.IntN(3) {
			case 0:
				msg[i] ^= 1 << a.rng.IntN(8)
			case 1:
				msg[i] = byte(a.rng.Uint32())
			case 2:
				msg = append(msg[:i:i], msg[min(len(msg), i+a.rng.IntN(4)):]...)
			}
			if len(msg) == 0 {
				return nil
			}
		}
		return msg
	})
}

// open strips a packet's label and decrypts it. It returns nil if that fails.
func (a *attacker) open(packet []byte) []byte {
	label := a.sim.setup.config.Label
	if header := wire.Label(label, nil); label != "" {
		rest, ok := bytes.CutPrefix(packet, header)
		if !ok {
			return nil
		}
		packet = rest
	}
	key := a.sim.key()
	if key == nil {
		return packet
	}
	aead := wire.AEAD(key)
	if len(packet) < 1+aead.NonceSize() || packet[0] != 1 {
		return nil
	}
	nonce, box := packet[1:1+aead.NonceSize()], packet[1+aead.NonceSize():]
	msg, err := aead.Open(nil, nonce, box, []byte(label))
	if err != nil {
		return nil
	}
	return msg
}

// forgeStates sends forged push/pulls that list both members and nonexistent nodes.
func (s *simulation) forgeStates(st Step) {
	s.attack(st, func(a *attacker, victim *process) []byte {
		conn, err := a.sender.Dial(victim.Addr.String(), time.Second)
		if err != nil {
			return nil
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(time.Second))
		label := s.setup.config.Label
		if label != "" {
			_, _ = conn.Write(wire.Label(label, nil))
		}
		msg := wire.PushPull(a.members(), a.rng.IntN(2) == 0, nil)
		if key := s.key(); key != nil {
			msg = wire.SealFrame(key, label, msg)
		}
		_, _ = conn.Write(msg)
		_, _ = conn.Read(make([]byte, 4096))
		return nil
	})
}

func (a *attacker) members() []wire.Member {
	var all []wire.Member
	for range 1 + a.rng.IntN(4) {
		name, addr, incarnation := a.subject()
		if a.rng.IntN(3) == 0 {
			name, addr = a.forgeName(), netip.MustParseAddrPort("10.99.0.1:7946")
		}
		all = append(all, wire.Member{Name: name, Addr: addr.Addr().AsSlice(), Port: addr.Port(), Incarnation: a.incarnation(incarnation)})
	}
	return all
}
