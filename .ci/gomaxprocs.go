//go:build ignore

// Command gomaxprocs prints how many cores a Go program may use. Unlike getconf, it takes the CPU
// limit of a container into account.
package main

import (
	"fmt"
	"runtime"
)

func main() { fmt.Println(runtime.GOMAXPROCS(0)) }
