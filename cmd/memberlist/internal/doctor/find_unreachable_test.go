package doctor

// This file tests the findings about a single node's responses.

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// Only a closed port suggests that the process has exited. A node that does not respond at all may
// be running elsewhere.
func TestDoctorAdvisesRestartOnlyForClosedPort(t *testing.T) {
	silent := func(err error) string {
		p := &checkedNode{name: "a", addr: "10.0.0.1:7946", err: &memberlist.UnreachableError{Err: err}, noAck: true}
		p.node.Name = "a"
		f, _ := diagnosisOf([]*checkedNode{p}, plain).findUnreachable(p)
		return f.Advice
	}
	require.Contains(t, silent(&net.OpError{Op: "dial", Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}),
		"If it has, restart it. Otherwise a firewall rejects its port.")
	remedy := silent(os.ErrDeadlineExceeded)
	require.Contains(t, remedy, "add its new address")
	require.NotRegexp(t, "(?i)restart it", remedy)
}

// Doctor names the cause if a certificate is for another name, or is not valid by this host's
// clock.
func TestDoctorReportsCertificateErrors(t *testing.T) {
	p := &checkedNode{name: "lone", addr: "10.0.0.1:7946", noAck: true}
	p.node.Name = "lone"
	p.err = fmt.Errorf("TLS with the node failed: %w", x509.HostnameError{Certificate: &x509.Certificate{DNSNames: []string{"jobs-1"}}, Host: "lone"})
	got := diagnosisOf([]*checkedNode{p}, plain).findDirect()
	require.Len(t, got, 1)
	require.Equal(t, "certificate", got[0].Kind)
	require.Contains(t, got[0].Text, "valid for jobs-1, not lone")
	require.Contains(t, got[0].Advice, "give it a certificate for its name")

	p.err, p.notBefore, p.notAfter = errors.New("invalid"), time.Now().Add(time.Hour), time.Now().Add(2*time.Hour)
	got = diagnosisOf([]*checkedNode{p}, plain).findDirect()
	require.Len(t, got, 1)
	require.Contains(t, got[0].Text, "is not valid until")
	require.Contains(t, got[0].Advice, "A clock is wrong")
}

func TestDoctorDoesNotMentionUDPWithTLS(t *testing.T) {
	dropped := &memberlist.UnreachableError{Err: os.ErrDeadlineExceeded}
	for _, faulty := range []checkedNode{{noAck: true}, {err: dropped}} {
		for _, nodes := range [][]checkedNode{{faulty, {}}, {faulty, faulty}} {
			var checked []*checkedNode
			for i, p := range nodes {
				p.name = fmt.Sprint("n", i)
				p.addr = fmt.Sprintf("10.0.0.%d:7946", i+1)
				p.node.Name = p.name
				checked = append(checked, &p)
			}
			got := diagnosisOf(checked, overTLS).findDirect()
			require.NotEmpty(t, got)
			require.NotRegexp(t, "(?i)udp", fmt.Sprint(got))
		}
	}
}

func TestDoctorAllowsShortLivedCertificates(t *testing.T) {
	for left, findings := range map[time.Duration]int{30 * time.Minute: 0, 5 * time.Minute: 1, -time.Minute: 1} {
		end := time.Now().Add(left)
		p := checkedNode{notBefore: end.Add(-time.Hour), notAfter: end}
		require.Len(t, findInvalidPeriod(&p, time.Now()), findings, left)
	}
}

// A TLSTransport needs real sockets, so this test supplies the results of the checks.
func TestDoctorNamesPacketLossForEveryTimeout(t *testing.T) {
	notConnected := &memberlist.UnreachableError{Err: memberlist.ErrTimeout}
	for _, how := range []access{plain, overTLS} {
		for _, result := range []checkedNode{
			{noAck: true}, {err: notConnected}, {err: memberlist.ErrTimeout},
			{noAck: true, err: notConnected}, {noAck: true, err: memberlist.ErrTimeout},
			{noAck: true, err: notConnected, actualAddr: "192.168.0.1:7946"},
		} {
			nodes := []*checkedNode{{onThisHost: true}, new(checkedNode), new(checkedNode)}
			*nodes[1], *nodes[2] = result, result
			for i, p := range nodes {
				p.name = fmt.Sprint("n", i)
				p.addr = fmt.Sprintf("10.0.0.%d:7946", i+1)
				p.node.Name = p.name
			}
			for _, findings := range [][]finding{diagnosisOf(nodes, how).findDirect(), diagnosisOf(nodes[:2], how).findDirect()} {
				require.NotEmpty(t, findings)
				for _, f := range findings {
					require.Regexp(t, namesLoss, f.Advice, f.Text)
					require.NotRegexp(t, blamesOtherCause, f.Text+f.Advice)
				}
			}
		}
	}
}

// The same failures follow from a wrong flag of the command, so they alone do not blame a member.
func TestCertificateErrorsOfCommandDoNotBlameMember(t *testing.T) {
	for _, err := range []error{
		x509.UnknownAuthorityError{},
		x509.HostnameError{Certificate: new(x509.Certificate), Host: "a"},
		&net.OpError{Op: "remote error", Err: errors.New("tls: certificate required")},
		memberlist.ErrLabelMismatch, // a node closes the connection silently if VerifyPeer fails
		memberlist.ErrDecrypt,
	} {
		p := &checkedNode{name: "a", err: err, noAck: true}
		p.node.Name = "a"
		findings := diagnosisOf([]*checkedNode{p}, overTLS).findDirect()
		require.Len(t, findings, 1)
		require.Contains(t, findings[0].Advice, "The evidence does not show which side is wrong", err)
	}
}

// A node that is bound to a loopback address stays unreachable whatever it advertises, so the
// advice has to begin with BindAddr, however doctor has noticed the address.
func TestDoctorAdvisesBindAddrForLoopbackAddress(t *testing.T) {
	refused := &memberlist.UnreachableError{Err: syscall.ECONNREFUSED}
	for name, x := range map[string]checkedNode{
		"nothing listens at the address":    {noAck: true, err: refused},
		"another node responds there":       {noAck: true, isReplaced: true, isShadowed: true},
		"it responds, but only locally":     {},
		"it responds at a routable address": {noAck: true, err: refused, actualAddr: "192.0.2.2:7946"},
	} {
		t.Run(name, func(t *testing.T) {
			x.name = "x"
			x.addr = "127.0.0.1:7946"
			x.node.Name = x.name
			x.node.State = memberlist.StateDead
			x.mayBeElsewhere = true
			a := &checkedNode{name: "a", addr: "192.0.2.1:7946"}
			a.list = newNodeIndex().addList([]memberlist.NodeState{x.node})

			f, ok := diagnosisOf([]*checkedNode{a, &x}, plain).findUnreachable(&x)
			require.True(t, ok)
			require.Contains(t, f.Advice, "Set Config.BindAddr on x to an address that the other members can reach. "+
				"If Config.AdvertiseAddr is set, correct it too.")
		})
	}
}
