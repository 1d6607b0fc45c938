//go:build !replaced

package observed

// This file links this library into the test's own executable, although only the child process
// runs it. Otherwise the go command would report a cached result after the library has changed.

import (
	"runtime"

	"github.com/memberlist/memberlist"
)

func init() { runtime.KeepAlive(memberlist.Create) }
