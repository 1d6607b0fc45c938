package main

// This file holds the configuration for clusters that do not include Grafana's fork.

import "github.com/hashicorp/memberlist"

// adjust does not change the configuration.
func adjust(*memberlist.Config) {}
