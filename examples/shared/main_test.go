package main

// This file runs two nodes as processes and checks that they share the map.

import (
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// If this environment variable is set, the test binary runs main instead of the tests.
const runMainEnv = "MEMBERLIST_TEST_AS_PROGRAM"

const key = "AAECAwQFBgcICQoLDA0ODw=="

func TestMain(m *testing.M) {
	if os.Getenv(runMainEnv) != "" {
		main()
		os.Exit(0)
	}
	os.Exit(m.Run())
}

func start(t *testing.T, key string, args ...string) {
	t.Helper()
	cmd := exec.Command(os.Args[0], args...)
	cmd.Env = append(os.Environ(), runMainEnv+"=1", "MEMBERLIST_KEY="+key)
	cmd.Stderr = t.Output()
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		if runtime.GOOS == "windows" { // a process cannot be interrupted there
			require.NoError(t, cmd.Process.Kill())
			_ = cmd.Wait()
			return
		}
		require.NoError(t, cmd.Process.Signal(os.Interrupt))
		require.NoError(t, cmd.Wait())
	})
}

// get returns the status, content type and body of the response, or "" if the node does not respond
// yet.
func get(url string) string {
	response, err := http.Get(url)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return response.Status + " " + response.Header.Get("Content-Type") + " " + string(body)
}

// A value written to one node can be read from the other, with and without encryption.
func TestNodesShareTheMap(t *testing.T) {
	t.Run("with a key", func(t *testing.T) { testSharing(t, key) })
	t.Run("without a key", func(t *testing.T) { testSharing(t, "") })
}

func testSharing(t *testing.T, key string) {
	t.Parallel()
	one, two, webOne, webTwo := freeAddr(), freeAddr(), freeAddr(), freeAddr()
	start(t, key, "-name", "a", "-gossip", one, "-http", webOne)
	start(t, key, "-name", "b", "-gossip", two, "-http", webTwo, "-join", one)
	eventually := func(condition func() bool) {
		t.Helper()
		require.Eventually(t, condition, time.Minute, 20*time.Millisecond)
	}
	eventually(func() bool { return strings.HasPrefix(get("http://"+webTwo+"/ready"), "200") })
	eventually(func() bool { return strings.Contains(get("http://"+webOne+"/cluster"), two) })
	for value, status := range map[string]int{"<b>blue</b>": http.StatusOK, "bl\xfc": http.StatusBadRequest} {
		put, err := http.NewRequest(http.MethodPut, "http://"+webOne+"/map/sky", strings.NewReader(value))
		require.NoError(t, err)
		response, err := http.DefaultClient.Do(put)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, status, response.StatusCode)
	}
	eventually(func() bool { return get("http://"+webTwo+"/map/sky") == "200 OK text/plain; charset=utf-8 <b>blue</b>" })
	require.Contains(t, get("http://"+webTwo+"/map/grass"), "404")
	if key == "" {
		return
	}
	_, err := memberlist.Peek(t.Context(), one, memberlist.PeekOptions{Label: "shared"})
	require.ErrorIs(t, err, memberlist.ErrEncrypted, "a client without the key must be rejected")
	secret, err := memberlist.ParseKey(key)
	require.NoError(t, err)
	ring, err := memberlist.NewKeyring(nil, secret)
	require.NoError(t, err)
	_, err = memberlist.Peek(t.Context(), one, memberlist.PeekOptions{Keyring: ring})
	require.ErrorIs(t, err, memberlist.ErrLabelMismatch, "a client without the label must be rejected")
}

var (
	firstPort = 20000 + rand.IntN(4000)
	numPorts  atomic.Int32 // how many ports freeAddr has tried
)

// freeAddr returns an unused loopback address. Its port is below the ephemeral range, so that
// another test's connection cannot take it before the program binds it.
func freeAddr() string {
	for {
		port := firstPort + int(numPorts.Add(1))
		addr := net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
		if l, err := net.Listen("tcp", addr); err == nil {
			_ = l.Close()
			return addr
		}
	}
}
