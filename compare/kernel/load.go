//go:build linux

package kernel

// This file overloads the CPU of a node's process, and lets the process report events despite that.

import (
	"runtime"
	"syscall"
	"time"
	"unsafe"
)

// startLoad starts goroutines that compute until the process exits. Another goroutine keeps
// reporting how long it waits behind them.
func startLoad(numGoroutines int, out *reporter) {
	for range numGoroutines {
		go compute()
	}
	go func() {
		for {
			yieldedAt := time.Now()
			runtime.Gosched()
			wait := time.Since(yieldedAt)
			out.write(message{CPUWait: &wait})
		}
	}()
}

// compute runs forever without blocking or allocating, so it stops only when it is preempted.
func compute() {
	for x := uint64(1); x != 0; {
		x *= 3 // stays odd, so it never becomes 0
	}
}

// A rawWriter writes to a blocking file descriptor without notifying Go's scheduler. During an
// ordinary write, a goroutine can lose its CPU to the load for seconds, so reporting an event would
// stall the library in its callback.
type rawWriter int

func (fd rawWriter) Write(data []byte) (written int, err error) {
	for written < len(data) {
		rest := data[written:]
		n, _, errno := syscall.RawSyscall(syscall.SYS_WRITE, uintptr(fd), uintptr(unsafe.Pointer(&rest[0])), uintptr(len(rest)))
		if errno == 0 {
			written += int(n)
		} else if errno != syscall.EINTR {
			return written, errno
		}
	}
	return written, nil
}
