package client

// This file tests the classes of the socket errors of Windows.

import (
	"context"
	"errors"
	"net"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/windows"

	"github.com/memberlist/memberlist"
)

func socketError(number syscall.Errno) error {
	return &net.OpError{Op: "dial", Net: "tcp", Err: os.NewSyscallError("connectex", number)}
}

func TestErrorsOfWindowsAreClassified(t *testing.T) {
	for number, isInClass := range map[syscall.Errno]func(error) bool{
		windows.WSAEMFILE:        IsOutOfDescriptors,
		windows.WSAEADDRNOTAVAIL: IsOutOfPorts,
		windows.WSAECONNABORTED:  IsReset,
		windows.WSAECONNRESET:    IsReset,
		windows.WSAESHUTDOWN:     IsReset,
		windows.WSAECONNREFUSED:  IsRefused,
	} {
		require.True(t, isInClass(socketError(number)), "%d", number)
		require.False(t, isInClass(socketError(windows.WSAEHOSTDOWN)), "%d", number)
	}
}

// The library classifies these errors, so the client needs no numbers for them.
func TestErrorsOfWindowsForAbsentHostMeanNoResponse(t *testing.T) {
	for _, number := range []syscall.Errno{windows.WSAETIMEDOUT, windows.WSAEHOSTDOWN, windows.WSAEHOSTUNREACH} {
		dial := func(context.Context, string) (net.Conn, error) { return nil, socketError(number) }
		_, err := New(Network{Dial: dial}, Options{Timeout: time.Minute}).List(t.Context(), "192.0.2.1")
		require.True(t, IsUnreachable(err) && IsNoResponse(err), err)
		require.Equal(t, number == windows.WSAETIMEDOUT, errors.Is(err, memberlist.ErrTimeout), err)
	}
}
