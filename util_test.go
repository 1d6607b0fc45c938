package memberlist

// This file tests the small helpers for random numbers, time, addresses, maps and strings.

import (
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Jitter varies each period of a periodic task by at most a tenth, without changing the average, so
// that nodes that were started together drift apart.
func TestJitterIsBoundedAndUnbiased(t *testing.T) {
	t.Parallel()
	rng := rand.New(rand.NewPCG(3, 4))
	const rounds = 10_000
	var sum time.Duration
	seen := map[time.Duration]bool{}
	for range rounds {
		d := jitter(rng, time.Second)
		require.GreaterOrEqual(t, d, 900*time.Millisecond)
		require.Less(t, d, 1100*time.Millisecond)
		seen[d] = true
		sum += d
	}
	require.Greater(t, len(seen), rounds/2)
	require.InDelta(t, time.Second, sum/rounds, float64(5*time.Millisecond))
	for d := range 10 * time.Nanosecond {
		require.Equal(t, d, jitter(rng, d), "a very short period must not be jittered")
	}
	require.Positive(t, jitter(rng, 10))
}

func TestNewRandomSourcesDiffer(t *testing.T) {
	require.NotEqual(t, newRandom().Uint64(), newRandom().Uint64())
}

func TestInstantArithmetic(t *testing.T) {
	i := instant(5)
	require.Equal(t, instant(8), i.add(3))
	require.Equal(t, time.Duration(-2), i.sub(7))
	require.Greater(t, never, instant(0).add(250*365*24*time.Hour))
}

// IPv6 addresses are enclosed in brackets (W73).
func TestHostPortBracketsIPv6(t *testing.T) {
	require.Equal(t, "10.0.0.1:7946", joinHostPort(net.IP{10, 0, 0, 1}, 7946))
	require.Equal(t, "10.0.0.1:7946", joinHostPort(net.IPv4(10, 0, 0, 1), 7946), "16-byte form")
	require.Equal(t, "[2001:db8::7]:1", joinHostPort(net.ParseIP("2001:db8::7"), 1))
}

func TestAddrPortOfUnmapsIPv4(t *testing.T) {
	want := netip.MustParseAddrPort("10.0.0.1:7946")
	require.Equal(t, want, addrPortOf([]byte{10, 0, 0, 1}, 7946))
	require.Equal(t, want, addrPortOf(net.IPv4(10, 0, 0, 1), 7946))
	require.Equal(t, netip.MustParseAddrPort("[2001:db8::7]:1"), addrPortOf(net.ParseIP("2001:db8::7"), 1))
	require.False(t, addrPortOf([]byte{1, 2, 3}, 7946).IsValid())
	require.False(t, addrPortOf(nil, 7946).IsValid())
}

// The 4-byte and 16-byte forms of an IPv4 address compare equal (W72), unlike in
// hashicorp/memberlist.
func TestSameIPIgnoresIPv4Encoding(t *testing.T) {
	v4, mapped, v6 := net.IP{10, 0, 0, 1}, net.IPv4(10, 0, 0, 1), net.ParseIP("2001:db8::7")
	require.True(t, sameIP(v4, mapped))
	require.True(t, sameIP(mapped, v4))
	require.True(t, sameIP(v6, v6))
	require.True(t, sameIP(nil, []byte{}))
	require.False(t, sameIP(v4, v6))
	require.False(t, sameIP(v4, nil))
	require.False(t, sameIP(v4, net.IP{10, 0, 0, 2}))
	require.False(t, sameIP([]byte{1, 2, 3}, []byte{1, 2, 4}))
}

func TestDurationArithmeticDoesNotOverflow(t *testing.T) {
	const maxDuration = time.Duration(math.MaxInt64)
	require.Equal(t, never, instant(1).add(maxDuration))
	require.Equal(t, never, never.add(1))
	require.Equal(t, never, instant(0).add(maxDuration))
	require.Equal(t, instant(5), instant(8).add(-3))
	require.Equal(t, maxScaledDuration, mulDuration(maxDuration, 2))
	require.Equal(t, maxScaledDuration, mulDuration(time.Second, math.MaxInt))
	require.Equal(t, 3*time.Hour, mulDuration(time.Hour, 3))
	require.Zero(t, mulDuration(-1, -1))
	require.Equal(t, 1500*time.Millisecond, scaleDuration(time.Second, 3, 2))
	require.Equal(t, maxPeriod, scaleDuration(maxPeriod, 1000, 1000), "the intermediate product must not overflow")
	require.Equal(t, maxScaledDuration, baseSuspicionTimeout(math.MaxInt, math.MaxInt, maxDuration))
	require.Equal(t, maxScaledDuration, scalePushPullInterval(maxDuration, 1<<20))
	require.Positive(t, jitter(rand.New(rand.NewPCG(1, 2)), maxScaledDuration))
	require.Equal(t, math.MaxInt, retransmitLimit(math.MaxInt, 10))
	limit := awareness{score: math.MaxInt - 1, maxMultiplier: math.MaxInt}
	require.Equal(t, maxScaledDuration, limit.applyHealthMultiplier(maxDuration))
}

// When most entries of a map have been deleted, the remaining ones move to a smaller map.
func TestDeleteAndShrinkShrinksLargeMap(t *testing.T) {
	m, peak := make(map[int]int), 0
	for i := range 5000 {
		m[i] = 2 * i
	}
	before := m
	for i := 10; i < 5000; i++ {
		deleteAndShrink(&m, &peak, i)
	}
	requireLen(t, m, 10)
	require.Greater(t, len(before), 10, "the map must have been replaced")
	require.Less(t, peak, 100)
	for i := range 10 {
		require.Equal(t, 2*i, m[i])
	}
}

// A small map, which the map of pending pings usually is, is never reallocated.
func TestDeleteAndShrinkSmallMapDoesNotAllocate(t *testing.T) {
	m, peak := make(map[int]int), 0
	require.Zero(t, testing.AllocsPerRun(100, func() {
		for i := range 20 {
			m[i] = i
		}
		for i := range 20 {
			deleteAndShrink(&m, &peak, i)
		}
	}))
}

func TestSuspiciousCharDescribesMistake(t *testing.T) {
	for text, want := range map[string]string{
		"node1\n":             "white space at an end",
		" prod":               "white space at an end",
		"\ufeffprod":          "white space at an end",
		"a\tb":                "a control character",
		"no\u200bde":          "an invisible character",
		`"node1"`:             "quotation marks",
		`'prod'`:              "quotation marks",
		`“prod”`:              "quotation marks",
		`/var/peers"`:         "quotation marks",
		"$(POD_NAME)":         `the unexpanded variable "$(POD_NAME)"`,
		"node-${ID:-1}":       `the unexpanded variable "${ID:-1}"`,
		"$HOME/peers":         `the unexpanded variable "$HOME"`,
		"%APPDATA%/peers":     `the unexpanded variable "%APPDATA%"`,
		"{{ .Release.Name }}": `the unexpanded variable "{{ .Release.Name }}"`,
		"~/peers":             `"~", which only a shell expands`,
		"file:///var/peers":   `the URL prefix "file://"`,
		"10.0.0.5，10.0.0.6":   `the full-width character "，"`,
		"10.0.0.5：7946":       `the full-width character "："`,
		"１０.0.0.5":            `the full-width character "１"`,
		"node–5":              `the typographic dash "–"`,
	} {
		require.Equal(t, want, suspiciousChar(text), "%q", text)
	}
	for _, text := range []string{
		"", "node-5", "Anna's Mac", "café", "узел 7", "节点", "5 $", "100 %",
		"a_b.c:d", "/var/lib/peers~", `C:\peers`, "db/1", "spiffe://example.com/a",
	} {
		require.Empty(t, suspiciousChar(text), text)
	}
}

func TestBorrowedStringCopiesOnlyWhenKept(t *testing.T) {
	memory := []byte("name")
	b := borrowBytes(memory)
	m := map[string]int{"name": 7}
	require.Zero(t, testing.AllocsPerRun(100, func() {
		v, ok := lookupBorrowed(m, b)
		if !ok || v != 7 || !b.equals("name") || b.isEmpty() || b.len() != 4 {
			t.Fail()
		}
	}))
	kept, text := b.clone(), fmt.Sprint(b)
	copy(memory, "XXXX")
	require.Equal(t, []string{"name", "name"}, []string{kept, text})
	require.True(t, b.equals("XXXX"))
}

func TestAddrPortFrom(t *testing.T) {
	want := netip.MustParseAddrPort("10.0.0.1:7946")
	require.Equal(t, want, addrPortFrom(&net.UDPAddr{IP: net.ParseIP("10.0.0.1"), Port: 7946}))
	require.Equal(t, want, addrPortFrom(&net.TCPAddr{IP: net.IP{10, 0, 0, 1}, Port: 7946}))
	require.Zero(t, addrPortFrom(&MockAddress{addr: "10.0.0.1:7946"}))
	require.Zero(t, addrPortFrom(nil))
}
