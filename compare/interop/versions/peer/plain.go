package main

// This file holds the configuration for clusters that compress with LZW, which is the default.

import "github.com/hashicorp/memberlist"

// adjust does not change the configuration.
func adjust(*memberlist.Config) {}
