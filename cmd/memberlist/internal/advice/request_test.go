package advice

// This file tests advice for errors that the tests of whole commands cannot cause.

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

func TestAdviceForUnknownHostName(t *testing.T) {
	err := &memberlist.UnreachableError{Err: &net.DNSError{IsNotFound: true}}
	require.Contains(t, ForSilentAddress(Failure{Err: err}), "spelling")
}
