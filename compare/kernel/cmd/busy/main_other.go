//go:build !linux

package main

// This file lets the command build on systems without network namespaces.

import "log"

func main() { log.Fatal("busy: network namespaces need Linux") }
