package client

// This file configures and creates nodes of the library: a member for the agent, and the node that
// sends pings.

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"strconv"

	"github.com/memberlist/memberlist"
)

// StartNode creates a node with the LAN preset that listens on bind, and uses the client's label,
// keys and certificates.
func (c *Client) StartNode(name, bind string, logOutput io.Writer) (*memberlist.Memberlist, error) {
	config, err := c.nodeConfig(name, bind, logOutput)
	if err != nil {
		return nil, err
	}
	secure, err := c.tlsConfig()
	if err != nil {
		return nil, err
	}
	if secure != nil {
		transport, err := c.tlsTransport(config, secure)
		if err != nil {
			return nil, err
		}
		config.Transport = transport
	}
	return createNode(config)
}

// nodeConfig returns the configuration for a node that listens on bind.
func (c *Client) nodeConfig(name, bind string, logOutput io.Writer) (*memberlist.Config, error) {
	host, portText, err := net.SplitHostPort(withPort(bind))
	if err != nil {
		return nil, err
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("invalid port %q", portText)
	}
	ring, err := c.loadKeys()
	if err != nil {
		return nil, err
	}
	config := memberlist.DefaultLANConfig()
	config.Name = name
	config.Label = c.options.Label
	config.Keyring = ring
	config.LogOutput = logOutput
	config.BindAddr = host
	config.BindPort = int(port)
	config.AdvertisePort = int(port)
	return config, nil
}

// createNode creates a node. If that fails, it shuts down the transport in config.
func createNode(config *memberlist.Config) (*memberlist.Memberlist, error) {
	node, err := memberlist.Create(config)
	if err != nil && config.Transport != nil {
		_ = config.Transport.Shutdown()
	}
	return node, err
}

// tlsTransport returns a TLS transport. It verifies peer certificates against the ServerName or, if
// that is not set, against each node's name. With AcceptsAnyName, only the chain is verified.
func (c *Client) tlsTransport(config *memberlist.Config, secure *tls.Config) (*memberlist.TLSTransport, error) {
	if len(secure.Certificates) == 0 {
		return nil, ErrNoCertificate
	}
	options := &memberlist.TLSTransportConfig{
		BindAddr: config.BindAddr,
		BindPort: config.BindPort,
		TLS:      secure,
		Logger:   log.New(config.LogOutput, "", log.LstdFlags),
		Name:     config.Name, // the pinger wraps the transport, which then cannot learn the name from its node
	}
	switch {
	case c.options.TLS.AcceptsAnyName:
		options.VerifyPeer = func(string, tls.ConnectionState) error { return nil }
	case secure.ServerName == "":
		options.VerifyPeer = memberlist.VerifyNodeName
	}
	return memberlist.NewTLSTransport(options)
}

// startPingNode returns a node that can send pings without other nodes learning of it. It does not
// advertise a port, so acks go to the ping's source address. That matters because the target may be
// unable to reach this host's own addresses, for example behind a VPN or NAT.
func (c *Client) startPingNode(name string) (*memberlist.Memberlist, error) {
	config, err := c.nodeConfig(name, ":0", io.Discard) // any address family
	if err != nil {
		return nil, err
	}
	config.Alive = rejectAll{}
	config.ProbeInterval = 0
	config.ProbeTimeout = c.options.Timeout // how long a ping waits for its ack
	secure, err := c.tlsConfig()
	if err != nil {
		return nil, err
	}
	var transport memberlist.NodeAwareTransport
	if secure != nil {
		transport, err = c.tlsTransport(config, secure)
	} else {
		transport, err = c.network.OpenPingTransport()
	}
	if err != nil {
		return nil, err
	}
	config.Transport = unadvertisedTransport{transport}
	return createNode(config)
}

// rejectAll is an AliveDelegate that rejects every node. A node that rejects itself is not part of
// any cluster, so its pings do not announce it.
type rejectAll struct{}

func (rejectAll) NotifyAlive(*memberlist.Node) error { return errors.New("this node only pings") }

// unadvertisedTransport is a transport that does not advertise an address.
type unadvertisedTransport struct{ memberlist.NodeAwareTransport }

func (unadvertisedTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return net.IPv4zero, 0, nil
}
