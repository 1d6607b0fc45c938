package memberlist

// This file implements the engine's alarm with a Linux timerfd. Other platforms use runtimeAlarm.

import (
	"context"
	"math"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// kernelAlarm is an alarm that is backed by a timerfd(2), whose expiry reaches the engine through
// the network poller, like a packet. In an idle process this wakes a single thread, whereas a Go
// runtime timer also wakes a second thread and the runtime's monitor (sysmon). Neither setting nor
// reading the timerfd blocks, so both are raw system calls that bypass the scheduler, as in
// batchIO.
type kernelAlarm struct {
	fd   uintptr
	file *os.File
	raw  syscall.RawConn
}

// newKernelAlarm returns a kernelAlarm, or a runtimeAlarm if the system does not provide a usable
// timerfd.
func newKernelAlarm() alarm {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return newRuntimeAlarm()
	}
	a := &kernelAlarm{fd: uintptr(fd), file: os.NewFile(uintptr(fd), "timerfd")}
	a.raw, err = a.file.SyscallConn()
	// Fall back if the timerfd cannot be polled or the system does not allow setting it.
	if err != nil || a.file.SetReadDeadline(time.Time{}) != nil || !a.setTime(0) {
		a.close()
		return newRuntimeAlarm()
	}
	return a
}

func (a *kernelAlarm) set(now, at instant) {
	if at == never {
		a.setTime(0)
	} else {
		a.setTime(max(at.sub(now), 1))
	}
}

func (a *kernelAlarm) run(ctx context.Context, expired func()) {
	interrupted := make(chan struct{})
	context.AfterFunc(ctx, func() {
		defer close(interrupted)
		_ = a.file.SetReadDeadline(time.Unix(1, 0))
	})
	for a.raw.Read(hasExpired) == nil {
		expired()
	}
	<-interrupted
}

func (a *kernelAlarm) close() { _ = a.file.Close() }

// setTime arms the timerfd to expire after d, or disarms it if d is 0. It reports whether the
// system call succeeded.
func (a *kernelAlarm) setTime(d time.Duration) bool {
	const maxDelay = math.MaxInt32 * time.Second // the limit of a timespec on 32-bit systems
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(min(d, maxDelay)))}
	_, _, errno := unix.RawSyscall6(unix.SYS_TIMERFD_SETTIME, a.fd, 0, uintptr(unsafe.Pointer(&spec)), 0, 0, 0)
	return errno == 0
}

// hasExpired reads the timerfd without blocking, and reports whether it has expired since it was
// last set or read.
func hasExpired(fd uintptr) bool {
	var count uint64
	_, _, errno := unix.RawSyscall(unix.SYS_READ, fd, uintptr(unsafe.Pointer(&count)), unsafe.Sizeof(count))
	return errno == 0
}
