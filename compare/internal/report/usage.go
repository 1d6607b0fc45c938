package report

// This file measures the CPU time and memory that the process uses.

import (
	"runtime"
	"runtime/metrics"
	"syscall"
	"time"
)

// ProcessTime returns the user and system CPU time that this process has used.
func ProcessTime() time.Duration {
	var usage syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &usage) != nil {
		return 0
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// Usage is the CPU time that a process has used, and the objects and bytes it has allocated.
type Usage struct {
	CPU            time.Duration
	Objects, Bytes uint64
}

// CurrentUsage returns the usage of this process since its start.
func CurrentUsage() Usage {
	s := []metrics.Sample{{Name: "/gc/heap/allocs:objects"}, {Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(s)
	return Usage{CPU: ProcessTime(), Objects: s[0].Value.Uint64(), Bytes: s[1].Value.Uint64()}
}

// HeapInUse returns the size of the reachable objects on the heap, in bytes.
func HeapInUse() float64 {
	runtime.GC()
	runtime.GC() // it takes two collections to empty the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}
