//go:build !wasip1

package memberlist

// This file names the error numbers that package syscall does not define on every system.

import "syscall"

// errnoHostDown is the error number for "host is down".
const errnoHostDown = syscall.EHOSTDOWN
