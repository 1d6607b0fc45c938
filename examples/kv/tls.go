package main

// This file sets up the TLS transport.

import (
	"cmp"
	"log"
	"path/filepath"

	"github.com/memberlist/memberlist"
)

// openTransport returns a TLS transport. The directory holds the files of a Kubernetes secret of
// type kubernetes.io/tls. The trusted CA certificates can come from a separate file, because all
// nodes must trust both the old and the new CA while the CA is being renewed. All files can be
// replaced while the node runs.
func openTransport(directory, caFile, host string, port int, logger *log.Logger) (*memberlist.TLSTransport, error) {
	file := func(name string) string { return filepath.Join(directory, name) }
	files, err := memberlist.TLSFiles(file("tls.crt"), file("tls.key"), cmp.Or(caFile, file("ca.crt")))
	if err != nil {
		return nil, err
	}
	return memberlist.NewTLSTransport(&memberlist.TLSTransportConfig{
		BindAddr:   host,
		BindPort:   port,
		GetTLS:     files,
		VerifyPeer: memberlist.VerifyNodeName,
		Logger:     logger,
	})
}
