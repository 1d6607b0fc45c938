package report

import (
	"runtime"
	"runtime/metrics"
	"syscall"
	"time"
)

// ProcessTime returns the processor time that this process has used, in user and system mode.
func ProcessTime() time.Duration {
	var usage syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &usage) != nil {
		return 0
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// Usage is what a process has used: processor time, and the objects and bytes that it allocated.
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
	runtime.GC() // one collection empties the pools only partly
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}
