package services

// This file runs the memberlist command against each way of verifying peers in docs/tls.md, and
// against each callback that can reject a peer.

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// fixedConfig returns the recommended settings for a node, with a tls.Config that the caller may
// modify.
func fixedConfig(ca *authority, name string, template x509.Certificate) *memberlist.TLSTransportConfig {
	config := ca.transportConfig(name, template)
	config.TLS = must(config.GetTLS())
	config.GetTLS = nil
	return config
}

func TestToolWorksWithEachWayOfVerifying(t *testing.T) {
	for name, way := range map[string]struct {
		template   func(node string) x509.Certificate
		serverName string
		verifyPeer func(node string, state tls.ConnectionState) error
		flags      []string
	}{
		"node name": {template: forName, verifyPeer: memberlist.VerifyNodeName},
		"own function": {
			template: func(node string) x509.Certificate { return forID("/" + node) },
			verifyPeer: func(node string, state tls.ConnectionState) error {
				if node != "" && state.VerifiedChains[0][0].URIs[0].Path != "/"+node {
					return errors.New("wrong ID")
				}
				return nil
			},
			flags: []string{"-tls-any-name"},
		},
		"server name": {
			template:   func(string) x509.Certificate { return forName("cluster") },
			serverName: "cluster",
			flags:      []string{"-tls-name", "cluster"},
		},
		"node name and address": {template: func(node string) x509.Certificate {
			return x509.Certificate{DNSNames: []string{node}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			ca := newAuthority(t)
			nodes := startCluster(t, func(c *memberlist.Config) {
				c.TLS = fixedConfig(ca, c.Name, way.template(c.Name))
				c.TLS.TLS.ServerName = way.serverName
				c.TLS.VerifyPeer = way.verifyPeer
			})
			newTool(ca, way.template("admin"), way.flags...).tryAllCommands(nodes)
		})
	}
}

// A callback of the node a rejects x in a Join. doctor reports that if it examines the node that has
// recorded the rejection, which depends on who knows whose name.
func TestDoctorReportsRejectionByEachCallback(t *testing.T) {
	type joins map[string]string // the node that records the rejection, by joiner and target
	inHandshake := joins{"x to address": "a", "x to name": "x", "a to address": "x", "a to name": "a"}
	for callback, test := range map[string]struct {
		install func(c *memberlist.TLSTransportConfig, verify func() error)
		joins   joins
	}{
		"VerifyPeer": {func(c *memberlist.TLSTransportConfig, verify func() error) {
			c.VerifyPeer = func(node string, _ tls.ConnectionState) error {
				if node == "" {
					return nil
				}
				return verify()
			}
		}, joins{"x to address": "a", "x to name": "a", "a to address": "a", "a to name": "a"}},
		"VerifyPeerCertificate": {func(c *memberlist.TLSTransportConfig, verify func() error) {
			c.TLS.VerifyPeerCertificate = func([][]byte, [][]*x509.Certificate) error { return verify() }
		}, inHandshake},
		"VerifyConnection": {func(c *memberlist.TLSTransportConfig, verify func() error) {
			c.TLS.VerifyConnection = func(tls.ConnectionState) error { return verify() }
		}, inHandshake},
		"GetConfigForClient": {func(c *memberlist.TLSTransportConfig, verify func() error) {
			c.TLS.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return nil, verify() }
		}, joins{"x to address": "a", "x to name": "x"}},
	} {
		for join, recorder := range test.joins {
			t.Run(callback+"/"+join, func(t *testing.T) {
				ca := newAuthority(t)
				var hasJoinEnded atomic.Bool // then a accepts doctor
				a := startNode(t, "a", func(c *memberlist.Config) {
					c.TLS = fixedConfig(ca, "a", forName("a"))
					test.install(c.TLS, func() error {
						if hasJoinEnded.Load() {
							return nil
						}
						return errors.New("revoked")
					})
				})
				x := startNode(t, "x", func(c *memberlist.Config) { c.TLS = fixedConfig(ca, "x", forName("x")) })
				nodes := map[string]*node{"a": a, "x": x}
				targets := map[string]string{
					"x to address": a.addr, "x to name": "a/" + a.addr,
					"a to address": x.addr, "a to name": "x/" + x.addr,
				}
				_, err := nodes[join[:1]].Join([]string{targets[join]})
				require.Error(t, err)
				hasJoinEnded.Store(true)
				const finding = "certificate of x was rejected by a|one side rejected the other's certificate"
				tool := newTool(ca, forName("admin"))
				tool.requireFinding(nodes[recorder].addr, finding)
				require.Regexp(t, finding, tool.requireStatus(1, "doctor", a.addr, x.addr))
			})
		}
	}
}
