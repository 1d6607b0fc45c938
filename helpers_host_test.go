package memberlist

// This file has the helpers for tests that need something from the host.

import (
	"net"
	"os"
	"runtime"
	"testing"
)

// skipIfUnavailable skips the test if err shows that the host lacks something that the test needs.
// With MEMBERLIST_TEST_NO_SKIP=1, the test fails instead.
func skipIfUnavailable(t *testing.T, what string, err error) {
	t.Helper()
	if err == nil {
		return
	}
	if os.Getenv("MEMBERLIST_TEST_NO_SKIP") == "1" {
		t.Fatalf("the test needs %s: %v", what, err)
	}
	t.Skipf("the test needs %s: %v", what, err)
}

// skipOnWindows skips a test of a feature that Windows does not have.
func skipOnWindows(t *testing.T, feature string) {
	t.Helper()
	if runtime.GOOS == "windows" {
		t.Skip("Windows does not have", feature)
	}
}

// skipWithoutAddress skips the test unless it can bind a loopback address.
func skipWithoutAddress(t *testing.T, ip string) {
	t.Helper()
	conn, err := net.ListenPacket("udp", net.JoinHostPort(ip, "0"))
	skipIfUnavailable(t, "the address "+ip, err)
	_ = conn.Close()
}

func skipWithoutIPv6(t *testing.T) {
	t.Helper()
	skipWithoutAddress(t, "::1")
}

// skipWithoutDevFD skips the test unless it can open a pipe by name.
func skipWithoutDevFD(t *testing.T) {
	t.Helper()
	skipOnWindows(t, "/dev/fd")
	_, err := os.Stat("/dev/fd")
	skipIfUnavailable(t, "/dev/fd", err)
}
