// Package tls compares the TLS transport of this library with those of prometheus/alertmanager,
// which keeps connections open, and of grafana/dskit, which opens a connection for each packet.
// Command cmd/report writes the table.
//
// The package is in a separate module because of the dependencies of the other two.
package tls
