//go:build fork

package main

// This file holds the configuration for clusters that include Grafana's fork.

import "github.com/hashicorp/memberlist"

// adjust enables Snappy compression, which hashicorp/memberlist does not support.
func adjust(config *memberlist.Config) {
	config.CompressionAlgorithm = memberlist.CompressionAlgorithmSnappy
}
