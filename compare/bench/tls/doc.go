// Package tls compares this library's TLS transport with the transports of prometheus/alertmanager,
// which keeps connections open, and grafana/dskit, which opens a connection for each packet. The
// command cmd/report writes the table.
//
// The package is a separate module because of those projects' dependencies.
package tls
