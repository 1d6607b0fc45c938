package memberlist

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"slices"
	"strings"
	"syscall"
)

// Errors to test for with [errors.Is]. Functions return them wrapped, with the address and the cause in the text; Join
// returns them inside a *multierror.Error. A node that refuses a stream because the configurations do not match sends
// one of these texts to the other side.
var (
	// ErrLabelMismatch means that the label of a message or stream is not Config.Label. A stream with a wrong label is
	// closed without an answer, so Join returns this error for every stream that is closed without an answer, also if
	// the node is shutting down. If the connection is reset, the error is an [UnreachableError].
	ErrLabelMismatch = errors.New("label does not match")

	// ErrDecrypt means that no key of the Keyring can decrypt a message. The two sides share no key, or the message was
	// damaged or forged.
	ErrDecrypt = errors.New("no installed keys could decrypt the message")

	// ErrNotEncrypted means that a node received clear text although it has keys and Config.GossipVerifyIncoming is
	// set.
	ErrNotEncrypted = errors.New("encryption is configured but remote state is not encrypted")

	// ErrEncrypted means that a node without keys received an encrypted message.
	ErrEncrypted = errors.New("remote state is encrypted and encryption is not configured")

	// ErrVersion means that protocol versions are incompatible: the configured version is out of range, or a node does
	// not understand the version that another one speaks.
	ErrVersion = errors.New("incompatible protocol version")

	// ErrNodeNameRequired means that Config.RequireNodeNames is set and the destination has no node name.
	ErrNodeNameRequired = errors.New("memberlist: node names are required by configuration but one was not provided")

	// ErrTimeout means that an operation timed out. If a context set the limit, errors.Is(err,
	// context.DeadlineExceeded) holds as well.
	ErrTimeout = errors.New("timeout")

	// ErrLeft means that the node has left the cluster, and that the call only works for a member.
	ErrLeft = errors.New("memberlist: the node has left the cluster")

	// ErrShutdown means that the node was shut down.
	ErrShutdown = errors.New("memberlist: the node is shut down")

	// ErrTooLarge means that a message, state, label or metadata exceeds its limit.
	ErrTooLarge error = sizeError{}

	// ErrQueueFull means that a [Broadcaster] cannot take another message, because too many wait. Broadcast it again
	// when some have been sent, or let the state bring it to the others. errors.Is finds [ErrTooLarge] as well.
	ErrQueueFull = newKindError(ErrTooLarge,
		"memberlist: %d broadcasts wait already: try again later, or leave the message to Broadcaster.State", maxUserBroadcasts)

	// ErrMalformed means that received bytes are not a valid message.
	ErrMalformed = errors.New("malformed message")

	// ErrRejected means that a delegate or Config.CIDRsAllowed refused a node. A [RejectedError] has the details.
	ErrRejected = errors.New("rejected")
)

// sizeError is the type of ErrTooLarge. Package lwwmap, which does not import this one, finds it by its method.
type sizeError struct{}

func (sizeError) Error() string { return "over the size limit" }

func (sizeError) TooLarge() bool { return true }

// Causes with a text of their own, which programs match.
var (
	errTwoLogOutputs   = errors.New("cannot specify both LogOutput and Logger; please choose a single log configuration setting")
	errEmptyNodeName   = errors.New("empty node name provided")
	errTransportClosed = fmt.Errorf("Config.Transport was shut down: %w", net.ErrClosed)
	errTransportInUse  = errors.New("Config.Transport serves another node already")

	errLeaveTimeout  = newKindError(ErrTimeout, "timeout waiting for leave broadcast")
	errUpdateTimeout = newKindError(ErrTimeout, "timeout waiting for update broadcast")
	errForgetTimeout = newKindError(ErrTimeout, "timeout waiting for the news of a forgotten node to spread")
)

// kindError is an error for which errors.Is and errors.As find another one, mostly a sentinel, whose words are not in
// the text.
type kindError struct {
	err  error // text, and causes wrapped with %w
	kind error
}

// newKindError formats like fmt.Errorf, %w included, and makes the result an instance of kind for errors.Is.
func newKindError(kind error, format string, args ...any) error {
	return &kindError{err: fmt.Errorf(format, args...), kind: kind}
}

// Error returns the text alone.
func (e *kindError) Error() string { return e.err.Error() }

// Unwrap returns the text with its causes, and the sentinel.
func (e *kindError) Unwrap() []error { return []error{e.err, e.kind} }

// JoinError is one failure of [Memberlist.Join]. The *multierror.Error that Join returns holds one for each entry or
// address that failed.
type JoinError struct {
	// Seed is the entry as it was given to Join.
	Seed string

	// Addr is the "ip:port" that was contacted. It is empty if the entry could not be resolved.
	Addr string

	// Err is the cause.
	Err error
}

// Error describes which seed or address failed, and why.
func (e *JoinError) Error() string {
	if e.Addr == "" {
		return fmt.Sprintf("failed to resolve %s: %v", e.Seed, e.Err)
	}
	return fmt.Sprintf("failed to join %s: %v", e.Addr, e.Err)
}

// Unwrap returns the cause.
func (e *JoinError) Unwrap() error { return e.Err }

// UnreachableError means that no connection to an address could be made, or that a name could not be resolved. After a
// timeout, errors.Is(err, ErrTimeout) holds.
type UnreachableError struct {
	// Addr is the "host:port" that was dialled or the name that was looked up.
	Addr string

	// Err is the error of the transport or the resolver.
	Err error
}

// Error returns the text of the cause. Errors of package net already name the address.
func (e *UnreachableError) Error() string {
	text := e.Err.Error()
	if strings.Contains(text, e.Addr) {
		return text
	}
	return fmt.Sprintf("cannot reach %s: %s", e.Addr, text)
}

// Unwrap returns the cause.
func (e *UnreachableError) Unwrap() error { return e.Err }

// Is reports whether target is ErrTimeout and the cause was a timeout.
func (e *UnreachableError) Is(target error) bool {
	return target == ErrTimeout && isTimeout(e.Err)
}

// isUnreachable reports whether no connection could be made, or a name could not be resolved.
func isUnreachable(err error) bool { return errors.As(err, new(*UnreachableError)) }

// isTimeout reports whether an error of package net or context, or one of this package, means that time ran out.
func isTimeout(err error) bool {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrTimeout) {
		return true
	}
	var timeout interface{ Timeout() bool }
	return errors.As(err, &timeout) && timeout.Timeout()
}

// RejectedError means that a MergeDelegate or AliveDelegate refused a node, or that the node's address is in none of
// the networks of Config.CIDRsAllowed. errors.Is(err, ErrRejected) holds.
type RejectedError struct {
	// By is the address of the node that refused. It is empty if it was this node.
	By string

	// Reason is the delegate's error. If another node refused, it has only the text of that error.
	Reason error
}

// Error returns the text of the delegate's error, after the address of the node that refused if it was another one.
func (e *RejectedError) Error() string {
	if e.By == "" {
		return e.Reason.Error()
	}
	return fmt.Sprintf("rejected by %s: %v", e.By, e.Reason)
}

// Unwrap returns the delegate's error.
func (e *RejectedError) Unwrap() error { return e.Reason }

// Is reports whether target is ErrRejected.
func (e *RejectedError) Is(target error) bool { return target == ErrRejected }

// RemoteError is the answer of a node that refused an exchange.
//
// For known refusals errors.Is finds ErrNotEncrypted, ErrEncrypted, ErrDecrypt, ErrTooLarge or ErrMalformed, from the
// point of view of the other node. If a delegate of that node refused, errors.As finds a *[RejectedError].
type RemoteError struct {
	// Addr is the address of the node that answered.
	Addr string

	// Message is its text.
	Message string
}

// Error returns "remote error: " and the message.
func (e *RemoteError) Error() string { return "remote error: " + e.Message }

// rejectionPrefix starts the answer to a node whose join a delegate refused; the delegate's words follow. Nodes that do
// not know the prefix show the whole text.
const rejectionPrefix = "rejected: "

// remoteRefusals maps what nodes answer to something they cannot read (W48) to the sentinel. An answer has nothing but
// its text to go by.
var remoteRefusals = []struct {
	text string
	kind error
}{
	{ErrNotEncrypted.Error(), ErrNotEncrypted},
	{ErrEncrypted.Error(), ErrEncrypted},
	{ErrDecrypt.Error(), ErrDecrypt},
	{"is larger than limit (", ErrTooLarge},
	{"decompressed message is empty", ErrMalformed},
	{"cannot decompress unknown algorithm ", ErrMalformed},
	{ErrMalformed.Error(), ErrMalformed},
}

// Unwrap returns what the refusal means here, or nil if it is an unknown one.
func (e *RemoteError) Unwrap() error {
	if reason, ok := strings.CutPrefix(e.Message, rejectionPrefix); ok {
		return &RejectedError{By: e.Addr, Reason: errors.New(reason)}
	}
	for _, r := range remoteRefusals {
		if strings.Contains(e.Message, r.text) {
			return r.kind
		}
	}
	return nil
}

// NoPingResponseError means that [Memberlist.Ping] got no answer in time. It is returned as a value, not as a pointer.
// errors.Is(err, ErrTimeout) holds.
type NoPingResponseError struct {
	node string
}

// Error names the node.
func (e NoPingResponseError) Error() string { return "No response from node " + e.node }

// Is reports whether target is ErrTimeout.
func (e NoPingResponseError) Is(target error) bool { return target == ErrTimeout }

// The error numbers of files and sockets on Windows. There, those of package syscall that have the names of POSIX stand for
// nothing that a socket returns.
const (
	winSharingViolation = 32 // another program has the file open
	winConnAborted      = 10053
	winConnReset        = 10054
	winShutdown         = 10058
	winConnRefused      = 10061
	winHostUnreach      = 10065
)

// isConnRefused reports whether nobody listens at the address that was dialled.
func isConnRefused(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || isWindowsError(err, winConnRefused)
}

// isPeerAbsent reports whether a dial failed as it does when no process is listening at the
// address, or the host is down.
func isPeerAbsent(err error) bool {
	return isConnRefused(err) || isTimeout(err) ||
		errors.Is(err, syscall.EHOSTUNREACH) || isWindowsError(err, winHostUnreach)
}

// isConnReset reports whether the other side has closed a connection that was in use.
func isConnReset(err error) bool {
	return errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) ||
		isWindowsError(err, winConnAborted, winConnReset, winShutdown)
}

func isWindowsError(err error, codes ...syscall.Errno) bool {
	var code syscall.Errno
	return runtime.GOOS == "windows" && errors.As(err, &code) && slices.Contains(codes, code)
}

// contextError returns why ctx ended, or nil if it has not: ErrShutdown, or the error of ctx with the cause that its owner gave.
// If its deadline has passed, the result is an ErrTimeout as well.
func contextError(ctx context.Context) error {
	err, cause := ctx.Err(), context.Cause(ctx)
	switch {
	case err == nil:
		return nil
	case cause == ErrShutdown:
		return cause
	case cause != err:
		cause = fmt.Errorf("%w: %w", err, cause)
	}
	if err == context.DeadlineExceeded {
		return fmt.Errorf("%w: %w", ErrTimeout, cause)
	}
	return cause
}

// maxUserBroadcasts is how many messages a Broadcaster holds at most.
const maxUserBroadcasts = 8192
