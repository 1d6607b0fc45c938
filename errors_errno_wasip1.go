package memberlist

// This file is the counterpart of errors_errno.go for WASI.

import "syscall"

// errnoHostDown is the error number for "host is unreachable", because WASI does not have a separate
// number for "host is down".
const errnoHostDown = syscall.EHOSTUNREACH
