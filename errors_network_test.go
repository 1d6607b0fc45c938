package memberlist

// This file tests the classification of network errors.

import (
	"errors"
	"net"
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// Refused and reset connections are recognized on every operating system.
func TestErrorsRecognizeRefusedAndResetConnections(t *testing.T) {
	for _, wrap := range []func(error) error{
		func(err error) error { return err },
		func(err error) error { return &net.OpError{Op: "read", Err: os.NewSyscallError("read", err)} },
	} {
		require.True(t, isConnRefused(wrap(syscall.ECONNREFUSED)))
		require.True(t, isConnReset(wrap(syscall.ECONNRESET)))
		require.True(t, isConnReset(wrap(syscall.EPIPE)))
		require.False(t, isConnReset(wrap(syscall.ECONNREFUSED)))
		for _, number := range []syscall.Errno{winConnAborted, winConnReset, winShutdown} {
			require.Equal(t, runtime.GOOS == "windows", isConnReset(wrap(number)))
		}
		require.Equal(t, runtime.GOOS == "windows", isConnRefused(wrap(syscall.Errno(winConnRefused))))
	}
}

// The numbers are those that each system returns from a dial, so the test checks the constants too.
func TestErrorsRecognizeAbsentHostAndConnectTimeout(t *testing.T) {
	type numbers struct{ hostDown, hostUnreachable, timedOut, networkDown syscall.Errno }
	errno, ok := map[string]numbers{
		"linux":   {112, 113, 110, 100},
		"darwin":  {64, 65, 60, 50},
		"freebsd": {64, 65, 60, 50},
		"windows": {10064, 10065, 10060, 10050},
	}[runtime.GOOS]
	if !ok || strings.HasPrefix(runtime.GOARCH, "mips") {
		t.Skip("this platform has other error numbers")
	}
	dialError := func(number syscall.Errno) error {
		op := &net.OpError{Op: "dial", Net: "tcp", Err: os.NewSyscallError("connect", number)}
		return &UnreachableError{Addr: "192.0.2.1:7946", Err: op}
	}
	for number, want := range map[syscall.Errno]struct{ isAbsent, isTimeout bool }{
		errno.hostDown:        {isAbsent: true},
		errno.hostUnreachable: {isAbsent: true},
		errno.timedOut:        {isAbsent: true, isTimeout: true},
		errno.networkDown:     {}, // the fault is the local host's
	} {
		err := dialError(number)
		require.Equal(t, want.isAbsent, isPeerAbsent(err), err)
		require.Equal(t, want.isTimeout, errors.Is(err, ErrTimeout), err)
	}
}
