package client

// This file classifies the errors of requests. The library's own sentinels, such as ErrTimeout and
// ErrDecrypt, need no function here.

import (
	"crypto/x509"
	"errors"
	"io"
	"net"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"github.com/memberlist/memberlist"
)

// ErrNoCertificate means that the operation needs a client certificate, but the options lack one.
var ErrNoCertificate = errors.New("-tls-cert and -tls-key are required, because TLS nodes authenticate each other")

// ErrNotCkit means that the peer is not a ckit node, or that the node has been stopped.
var ErrNotCkit = errors.New("not a running ckit node")

// Windows has its own error numbers for sockets.
const (
	windowsTooManyFiles syscall.Errno = 10024
	windowsAddrNotAvail syscall.Errno = 10049
	windowsAborted      syscall.Errno = 10053 // as after a write to a connection that the peer has closed
	windowsReset        syscall.Errno = 10054
	windowsShutdown     syscall.Errno = 10058 // the counterpart of EPIPE
	windowsRefused      syscall.Errno = 10061
)

// isWindowsError reports whether the process runs on Windows and err has one of the numbers.
func isWindowsError(err error, numbers ...syscall.Errno) bool {
	var number syscall.Errno
	return runtime.GOOS == "windows" && errors.As(err, &number) && slices.Contains(numbers, number)
}

// IsUnreachable reports whether no connection was established.
func IsUnreachable(err error) bool { return errors.As(err, new(*memberlist.UnreachableError)) }

// IsNoResponse reports whether a request got no response at all. An unreadable response counts as
// a response.
func IsNoResponse(err error) bool { return errors.Is(err, memberlist.ErrTimeout) || IsUnreachable(err) }

// IsUnserved reports whether a connection was established, but the request timed out.
func IsUnserved(err error) bool { return errors.Is(err, memberlist.ErrTimeout) && !IsUnreachable(err) }

// IsTimeoutAtNode reports whether the node gave up waiting for the request.
func IsTimeoutAtNode(err error) bool {
	return errors.As(err, new(*memberlist.RemoteError)) && strings.Contains(err.Error(), "timeout")
}

// IsDNSError reports whether a host name could not be resolved.
func IsDNSError(err error) bool { return errors.As(err, new(*net.DNSError)) }

// IsRefused reports whether a connection was refused.
func IsRefused(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || isWindowsError(err, windowsRefused)
}

// IsReset reports whether the peer accepted a connection and then reset it.
func IsReset(err error) bool {
	return errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) ||
		isWindowsError(err, windowsAborted, windowsReset, windowsShutdown)
}

// IsClosedByPeer reports whether the peer closed or reset a connection.
func IsClosedByPeer(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrClosedPipe) || IsReset(err)
}

// IsOutOfDescriptors reports whether this process could not open a socket because it, or its host,
// has too many open files.
func IsOutOfDescriptors(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || isWindowsError(err, windowsTooManyFiles)
}

// IsOutOfPorts reports whether this host lacked a local address for the connection.
func IsOutOfPorts(err error) bool {
	return errors.Is(err, syscall.EADDRNOTAVAIL) || isWindowsError(err, windowsAddrNotAvail)
}

// IsUnknownProtocol reports whether the response came from another kind of server.
func IsUnknownProtocol(err error) bool { return errors.As(err, new(*memberlist.UnknownProtocolError)) }

// IsEncryptionMismatch reports whether only one of the node and the client uses a key.
func IsEncryptionMismatch(err error) bool {
	return errors.Is(err, memberlist.ErrEncrypted) || errors.Is(err, memberlist.ErrNotEncrypted)
}

// IsWrongName reports whether the node's certificate is not valid for the expected name.
func IsWrongName(err error) bool { return errors.As(err, new(x509.HostnameError)) }

// IsUnknownCA reports whether the node's certificate is from a CA that the client does not trust.
func IsUnknownCA(err error) bool { return errors.As(err, new(x509.UnknownAuthorityError)) }

// IsTLSAlert reports whether the peer ended a TLS connection with an alert, as it does when it
// rejects a certificate. crypto/tls marks alerts only by the name of the operation.
func IsTLSAlert(err error) bool {
	var opErr *net.OpError
	return errors.As(err, &opErr) && opErr.Op == "remote error"
}

// IsProtocolAlert reports whether a TLS server rejected the application protocols that it was
// offered. crypto/tls does not export the type of the alerts that it receives.
func IsProtocolAlert(err error) bool {
	return IsTLSAlert(err) && strings.Contains(err.Error(), "no application protocol")
}

// HandshakeFault is how a certificate made a connection to a node fail.
type HandshakeFault uint8

// The values of HandshakeFault.
const (
	HandshakeNoFault   HandshakeFault = iota
	HandshakeUntrusted                // the client rejected the node's certificate
	HandshakeRejected                 // the node rejected the client's certificate
)

// HandshakeFaultOf classifies the error of a request.
func HandshakeFaultOf(err error) HandshakeFault {
	switch {
	case IsUnknownCA(err), IsWrongName(err), errors.As(err, new(x509.CertificateInvalidError)):
		return HandshakeUntrusted
	case IsTLSAlert(err) && !IsProtocolAlert(err):
		return HandshakeRejected
	}
	return HandshakeNoFault
}

// IsCredentialError reports whether a node responded, but a key or a certificate kept the client
// from reading its name, as can happen during a rotation. A node that rejects the request for being
// encrypted, or for being plaintext, does not count, because the members accept that request.
func IsCredentialError(err error) bool {
	if IsEncryptionMismatch(err) {
		return !errors.As(err, new(*memberlist.RemoteError))
	}
	return errors.Is(err, memberlist.ErrDecrypt) || HandshakeFaultOf(err) != HandshakeNoFault
}
