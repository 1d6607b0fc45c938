package main

// This file explains, for the doctor command, why one node did not respond correctly to the ping or
// the member list request.

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/advice"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// unreachable returns a finding, and true, if the node did not respond correctly to the ping or the
// member list request. It checks these questions, and the first that has a finding takes
// precedence:
//
//  1. Does the address lead to the node? If not, any response from there is another node's.
//  2. Did either side reject the other's certificate, key or label? If so, no ack is expected.
//  3. Which responses are missing? Silence has the most causes, so it is the weakest evidence.
func (p *checkedNode) unreachable(nodes []*checkedNode) (finding, bool) {
	d := newNodeDiagnosis(p, nodes)
	rejection := cmp.Or(d.checkCertificate(), d.checkKeyAndLabel())
	isSilent := p.err != nil && p.noAck && rejection == nil
	if f := cmp.Or(d.checkAddress(isSilent), rejection, d.checkSilence()); f != nil {
		return *f, true
	}
	return finding{}, false
}

// nodeDiagnosis is a checked node together with the other members' view of it. Each of its check
// methods returns a finding, or nil if it has none.
type nodeDiagnosis struct {
	*checkedNode
	nodes      []*checkedNode // all checked nodes
	who        string         // the node's name and address, as the subject of a sentence
	accusation string         // a sentence that names the node's accusers; "" if it has none
	// isAccepted is set if the other members have no trouble with the node, so that this command's
	// flags may be what is wrong.
	isAccepted bool
}

func newNodeDiagnosis(p *checkedNode, nodes []*checkedNode) *nodeDiagnosis {
	d := &nodeDiagnosis{checkedNode: p, nodes: nodes, who: p.Name}
	isMember := p.node.Name != ""
	if isMember {
		d.who += " at " + p.Addr
	}
	by := accusers(p.node.Name, nodes)
	if len(by) > 0 {
		d.accusation = fmt.Sprintf("%s %s it as dead or suspect.", text.JoinNames(by), text.Inflect("{lists|list}", by))
	}
	d.isAccepted = isMember && p.node.State == memberlist.StateAlive && len(by) == 0 && !p.isAtFault
	return d
}

// report returns a finding about the node. It appends the node's accusers to the text.
func (d *nodeDiagnosis) report(kind, sentence, remedy string) *finding {
	return &finding{Kind: kind, Nodes: []string{d.Name}, Text: text.Sentences(sentence, d.accusation), Advice: remedy}
}

// reportRemovable is like report for a member that may be gone for good.
func (d *nodeDiagnosis) reportRemovable(kind, sentence, remedy string) *finding {
	f := d.report(kind, sentence, remedy)
	f.remove = d.checkedNode
	return f
}

// checkAddress checks whether the advertised address leads to the node, from this host and from
// others. isSilent is set if nothing at that address acked, responded or rejected the request.
func (d *nodeDiagnosis) checkAddress(isSilent bool) *finding {
	advertises := d.Name + " advertises " + d.Addr
	respondsAtRoutableAddr := func(other *checkedNode) bool { return other.err == nil && !other.isLocal() }
	switch {
	case d.actualAddr != "" && d.list == nil:
		return d.report(findingAddress, advertises+" but does not respond there; it is running at "+d.actualAddr+".",
			d.unadvertisedAdvice(d.nodes))
	case d.mayBeElsewhere && (d.isShadowed || d.presentsCertOfPeer(d.nodes)):
		return d.reportRemovable(findingAddress, advertises+", which other hosts cannot reach. On this host, another node responds there.",
			advice.LocalAddress(d.Name))
	case d.isAccusedForAddress(d.nodes):
		return d.report(findingAddress, advertises+", which other hosts cannot reach.", advice.LocalAddress(d.Name))
	case isSilent && d.node.Name != "" && d.isLocal() && slices.ContainsFunc(d.nodes, respondsAtRoutableAddr):
		return d.report(findingSilent, d.silenceText(), "Other hosts cannot reach that address. "+advice.LocalAddress(d.Name))
	case d.isShadowed:
		return d.reportRemovable(findingAddress, advertises+", but another node responds there.",
			"If "+d.Name+" is still running, set its Config.AdvertiseAddr and AdvertisePort to an address that no other host has.")
	case d.replaced:
		return d.reportRemovable(findingReplaced, d.who+" does not respond, but a node with a different name does, and that node is not a member.",
			"If that node belongs to this cluster, find out why it has not joined. Either way, "+d.Name+" is no longer running at that address.")
	}
	return nil
}

// presentsCertOfPeer reports whether the certificate at the member's address is not for its name,
// but for the name of a member that responds at its own address.
func (p *checkedNode) presentsCertOfPeer(nodes []*checkedNode) bool {
	var otherName x509.HostnameError
	return errors.As(p.err, &otherName) && slices.ContainsFunc(nodes, func(other *checkedNode) bool {
		return other.list != nil && otherName.Certificate.VerifyHostname(other.Name) == nil
	})
}

// checkCertificate checks whether this command rejected the node's certificate, or the node
// rejected this command's. certificateFindings covers the validity period.
func (d *nodeDiagnosis) checkCertificate() *finding {
	switch {
	case errors.As(d.err, new(x509.HostnameError)):
		return d.reportCertificateName()
	case errors.As(d.err, new(x509.UnknownAuthorityError)):
		return d.report(findingCertificate, d.who+" presents a certificate from an unknown CA: "+d.reason()+".",
			d.adviceIfAtFault(advice.BadCertificate, "its certificate, or the file in -tls-ca, which must hold both CAs while the CA is being replaced"))
	case client.IsProtocolAlert(d.err):
		return d.report(findingCertificate, d.who+" does not accept this program's ALPN protocol: "+d.reason()+".",
			"If it is a node, check NextProtos in its tls.Config. Otherwise another server has taken over its address.")
	case client.IsTLSAlert(d.err):
		return d.report(findingCertificate, d.who+" does not accept this program's certificate: "+d.reason()+".",
			d.adviceIfAtFault(advice.BadVerifier, "its CA file or clock, or the certificate in -tls-cert"))
	}
	return nil
}

// reportCertificateName returns the finding for a certificate that lacks the expected name.
func (d *nodeDiagnosis) reportCertificateName() *finding {
	sentence := d.who + " presents a certificate for a different name: " + d.reason() + "."
	switch {
	case d.transport != client.TransportStandard:
		return d.report(findingCertificate, sentence, advice.UnknownSide+": its certificate, or the name that this command expects, which -tls-name sets.")
	case d.isAccepted:
		return d.report(findingCertificate, sentence,
			advice.UnknownSide+", because it is listed as alive. If all nodes' certificates share a name, set -tls-name. "+
				"If nodes are verified by their own names, give it a certificate for its name. "+
				"If they are verified in another way, such as by a SPIFFE ID, set -tls-any-name.")
	}
	return d.reportRemovable(findingCertificate, sentence,
		"If "+d.Name+" is running there, give it a certificate for its name. Otherwise another node has taken over its address.")
}

// adviceIfAtFault returns advice, in the notation of wordings, if the journals confirm that the
// member is at fault. Otherwise it names the possible causes.
func (p *checkedNode) adviceIfAtFault(remedy, causes string) string {
	if p.isAtFault {
		return text.Inflect(remedy, []string{p.Name})
	}
	return advice.UnknownSide + ": " + causes + "."
}

// checkKeyAndLabel checks whether the node's keys or label differ from this command's.
func (d *nodeDiagnosis) checkKeyAndLabel() *finding {
	mayHaveOtherLabel := errors.Is(d.err, memberlist.ErrLabelMismatch) && d.noAck // an ack needs the right label
	switch {
	case errors.Is(d.err, memberlist.ErrDecrypt), errors.Is(d.err, memberlist.ErrEncrypted), errors.Is(d.err, memberlist.ErrNotEncrypted):
		remedy := "Give " + d.Name + " the same keys as the other members."
		if d.isAccepted {
			remedy = advice.UnknownSide + ", because it is listed as alive. During a key rotation, give this command all keys with -key-file."
		}
		return d.report(findingKeys, d.who+" does not accept the key: "+d.reason()+".", remedy)
	case mayHaveOtherLabel && d.usesTLS:
		return d.report(findingLabel, d.who+" may have a different label, or reject this program's certificate: "+d.reason()+".",
			advice.UnknownSide+". Its log has the reason; the certificate in -tls-cert may be revoked. "+advice.Tunnel+" "+advice.ForDelay(d.err))
	case mayHaveOtherLabel:
		return d.report(findingLabel, d.who+" may have a different label: "+d.reason()+".",
			"Check that "+d.Name+" has the same Config.Label as the other members. "+advice.Tunnel+" "+advice.ForDelay(d.err))
	}
	return nil
}

// checkSilence checks whether the ack, the member list or both are missing.
func (d *nodeDiagnosis) checkSilence() *finding {
	switch {
	case d.err != nil && d.noAck:
		remedy, remove := d.adviceForUnresponsive(d.nodes)
		f := d.report(findingSilent, d.silenceText(), remedy)
		f.remove = remove
		return f
	case d.noAck && d.pingsOnStreams:
		return d.report(findingPackets, d.who+" returns its member list, but does not ack pings.", advice.CheckLog)
	case d.noAck && d.usesTLS:
		return d.report(findingPackets, d.who+" responds on TLS streams, but its acks to packets did not arrive.", advice.MissingTLSAck)
	case d.noAck:
		return d.report(findingUDP, d.who+" responds over TCP but not over UDP.", text.Sentences(advice.BlockedPort("UDP"), advice.Retry))
	case d.err != nil:
		return d.report(findingTCP, d.who+" acks pings, but does not return its member list: "+d.reason()+".", advice.ForFailedStream(d.failure()))
	}
	return nil
}

// silenceText returns the sentence for a node that responds to neither pings nor streams.
func (d *nodeDiagnosis) silenceText() string {
	return d.who + " does not respond to pings or streams: " + d.reason() + "."
}
