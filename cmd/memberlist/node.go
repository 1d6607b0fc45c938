package main

// This file configures and creates the nodes that commands run.

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/memberlist/memberlist"
)

// config returns the configuration for a node that listens on bind.
func (c *command) config(name, bind string) (*memberlist.Config, error) {
	host, portText, err := net.SplitHostPort(withPort(bind))
	if err != nil {
		return nil, err
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("invalid port %q", portText)
	}
	ring, err := c.keyring()
	if err != nil {
		return nil, err
	}
	config := memberlist.DefaultLANConfig()
	config.Name, config.Label, config.Keyring, config.LogOutput = name, c.label, ring, os.Stderr
	config.BindAddr, config.BindPort, config.AdvertisePort = host, int(port), int(port)
	return config, nil
}

// defaultPort is the port of the presets.
const defaultPort = "7946"

// withPort adds the default port to an address that has none.
func withPort(addr string) string {
	addr = strings.TrimSpace(addr)
	if _, _, err := net.SplitHostPort(addr); err == nil {
		return addr
	}
	return net.JoinHostPort(strings.Trim(addr, "[]"), defaultPort)
}

// create creates a node, with a TLS transport if the flags configure one.
func (c *command) create(config *memberlist.Config) (*memberlist.Memberlist, error) {
	secure, err := c.tlsConfig()
	if err != nil {
		return nil, err
	}
	if secure != nil && config.Transport == nil {
		transport, err := c.tlsTransport(config, secure)
		if err != nil {
			return nil, err
		}
		config.Transport = transport
	}
	list, err := memberlist.Create(config)
	if err != nil && config.Transport != nil {
		_ = config.Transport.Shutdown()
	}
	return list, err
}

var errNoCertificate = errors.New("-tls-cert and -tls-key are required, because TLS nodes authenticate each other")

// tlsTransport returns a TLS transport. It verifies peer certificates against -tls-name or, if that
// flag is not set, against each node's name. With -tls-any-name, only the chain is verified.
func (c *command) tlsTransport(config *memberlist.Config, secure *tls.Config) (*memberlist.TLSTransport, error) {
	if len(secure.Certificates) == 0 {
		return nil, errNoCertificate
	}
	options := &memberlist.TLSTransportConfig{
		BindAddr: config.BindAddr, BindPort: config.BindPort, TLS: secure, Logger: log.New(config.LogOutput, "", log.LstdFlags),
		Name: config.Name, // the pinger wraps the transport, which then cannot learn the name from its node
	}
	switch {
	case c.acceptsAnyName:
		options.VerifyPeer = func(string, tls.ConnectionState) error { return nil }
	case secure.ServerName == "":
		options.VerifyPeer = memberlist.VerifyNodeName
	}
	return memberlist.NewTLSTransport(options)
}
