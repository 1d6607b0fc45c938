package memberlist

import (
	"context"
	"math"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// kernelAlarm is an alarm on a timerfd(2), which reaches the engine through the network poller like
// a packet. In an idle process that wakes one thread, whereas a timer of the Go runtime also wakes
// a second thread and the runtime's monitor. Neither system call blocks, so they are made without
// notifying the scheduler, as in batchIO.
type kernelAlarm struct {
	fd   uintptr
	file *os.File
	raw  syscall.RawConn
}

// newKernelAlarm falls back to a runtimeAlarm if the system does not provide a timerfd.
func newKernelAlarm() alarm {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return newRuntimeAlarm()
	}
	a := &kernelAlarm{fd: uintptr(fd), file: os.NewFile(uintptr(fd), "timerfd")}
	a.raw, err = a.file.SyscallConn()
	if err != nil || a.file.SetReadDeadline(time.Time{}) != nil || !a.setTime(0) { // not pollable, or refused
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

// setTime arms the timerfd, or disarms it if d is 0, and reports whether the call succeeded.
func (a *kernelAlarm) setTime(d time.Duration) bool {
	const maxDelay = math.MaxInt32 * time.Second // on 32-bit systems
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(min(d, maxDelay)))}
	_, _, errno := unix.RawSyscall6(unix.SYS_TIMERFD_SETTIME, a.fd, 0, uintptr(unsafe.Pointer(&spec)), 0, 0, 0)
	return errno == 0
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

func hasExpired(fd uintptr) bool {
	var count uint64
	_, _, errno := unix.RawSyscall(unix.SYS_READ, fd, uintptr(unsafe.Pointer(&count)), unsafe.Sizeof(count))
	return errno == 0
}

func (a *kernelAlarm) close() { _ = a.file.Close() }
