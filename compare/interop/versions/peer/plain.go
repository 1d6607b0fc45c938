package main

// This file holds the configuration for every version except Grafana's fork.

import "github.com/hashicorp/memberlist"

// adjust does not change the configuration.
func adjust(*memberlist.Config) {}
