package lib

// This file provides the log output of the nodes that are measured.

import (
	"log"
	"os"
	"sync"
)

// LogFile returns the file to which all nodes of the process log. It is unlinked, so it disappears
// when the process exits. Logging to io.Discard would hide a cost that applications pay, because
// package log does not even format lines for that writer.
var LogFile = sync.OnceValue(func() *os.File {
	f, err := os.CreateTemp("", "bench-log")
	if err == nil {
		err = os.Remove(f.Name())
	}
	if err != nil {
		log.Fatal(err)
	}
	return f
})
