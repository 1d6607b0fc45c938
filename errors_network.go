package memberlist

// This file classifies network errors, such as timeouts and refused, reset or closed connections.

import (
	"context"
	"errors"
	"io"
	"net"
	"runtime"
	"slices"
	"strings"
	"syscall"
)

// isUnreachable reports whether err wraps an UnreachableError: a failure to connect or to resolve a
// name.
func isUnreachable(err error) bool { return errors.As(err, new(*UnreachableError)) }

// isTimeout reports whether err is a timeout from the operating system, package net, package
// context or this package.
func isTimeout(err error) bool {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrTimeout) || isWindowsError(err, winTimedOut) {
		return true
	}
	var timeout interface{ Timeout() bool }
	return errors.As(err, &timeout) && timeout.Timeout()
}

// Windows error codes for files and sockets. On Windows, the constants with POSIX names in package
// syscall do not match any error that a socket returns.
const (
	winSharingViolation = 32 // another process has the file open
	winTooManyFiles     = 10024
	winAddrInUse        = 10048
	winAddrNotAvail     = 10049
	winConnAborted      = 10053
	winConnReset        = 10054
	winNoBufferSpace    = 10055
	winShutdown         = 10058
	winTimedOut         = 10060 // syscall.Errno.Timeout does not report this code
	winConnRefused      = 10061
	winHostDown         = 10064
	winHostUnreach      = 10065
)

// isAddrInUse reports whether binding a socket failed because another socket has the address.
func isAddrInUse(err error) bool {
	return errors.Is(err, syscall.EADDRINUSE) || isWindowsError(err, winAddrInUse)
}

// isConnRefused reports whether a dial failed because nothing is listening at the address.
func isConnRefused(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || isWindowsError(err, winConnRefused)
}

// isPeerAbsent reports whether a dial error suggests that no process is listening at the address,
// or that the host is down.
func isPeerAbsent(err error) bool {
	return isConnRefused(err) || isTimeout(err) || isHostDown(err)
}

// isHostDown reports whether the operating system has reported the peer's host as unreachable or
// down. For an unresponsive host on the same subnet, Linux reports the former, and macOS and FreeBSD
// the latter.
func isHostDown(err error) bool {
	return errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, errnoHostDown) ||
		isWindowsError(err, winHostUnreach, winHostDown)
}

// isLocalLimit reports whether a dial failed because the local host lacks file descriptors, memory
// or a local address and port.
func isLocalLimit(err error) bool {
	limits := []error{syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS, syscall.EADDRNOTAVAIL}
	return slices.ContainsFunc(limits, func(limit error) bool { return errors.Is(err, limit) }) ||
		isAddrInUse(err) || isWindowsError(err, winTooManyFiles, winAddrNotAvail, winNoBufferSpace)
}

// isHandshakeFailure reports whether a dial of TLSTransport failed after TCP had connected.
func isHandshakeFailure(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Net == "tls"
}

// isConnReset reports whether err means that the peer closed a connection that was in use.
func isConnReset(err error) bool {
	return errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) ||
		isWindowsError(err, winConnAborted, winConnReset, winShutdown)
}

// isWindowsError reports whether the process runs on Windows and err has one of the given codes.
func isWindowsError(err error, codes ...syscall.Errno) bool {
	var code syscall.Errno
	return runtime.GOOS == "windows" && errors.As(err, &code) && slices.Contains(codes, code)
}

// closedByPeer reports whether err means that the peer closed or reset the stream.
func closedByPeer(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrClosedPipe) || isConnReset(err)
}

// isStreamEnd reports whether err means that the peer ended the stream before or within a message.
func isStreamEnd(err error) bool {
	return closedByPeer(err) || errors.Is(err, io.ErrUnexpectedEOF)
}

// eofAsMalformed converts io.EOF to the error for a truncated message. It returns other errors
// unchanged.
func eofAsMalformed(err error) error {
	if errors.Is(err, io.EOF) {
		return newKindError(ErrMalformed, "message ends early: %w", io.ErrUnexpectedEOF)
	}
	return err
}

// isRemoteFailure reports whether a send error was probably caused by the peer rather than by the
// local node.
func isRemoteFailure(err error) bool {
	var op *net.OpError
	if !errors.As(err, &op) {
		return false
	}
	switch {
	case strings.HasPrefix(op.Net, "tcp"):
		return op.Op == "dial" || op.Op == "read" || op.Op == "write"
	case strings.HasPrefix(op.Net, "udp"):
		return op.Op == "write"
	}
	return false
}
