package main

// This file runs the store's nodes as processes and tests the HTTP API.

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

// If this environment variable is set, the test binary runs as a node of the store.
const runAsNode = "KV_TEST_RUN_AS_NODE"

func TestMain(m *testing.M) {
	presets["local"] = func() *memberlist.Config {
		config := memberlist.DefaultLocalConfig()
		config.TCPTimeout = waitTimeout / 4 // allows for a busy machine
		return config
	}
	if os.Getenv(runAsNode) != "" {
		main()
	}
	// These tests spend their time waiting, so the default of one test per core is far too low.
	// A -parallel flag on the command line still takes precedence.
	if err := flag.Set("test.parallel", "32"); err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}

const waitTimeout = time.Minute

// process is a node that runs as a separate process.
type process struct {
	startupInfo
	t    *testing.T
	cmd  *exec.Cmd
	logs *bytes.Buffer
}

func startProcess(t *testing.T, args ...string) *process {
	t.Helper()
	program, err := os.Executable()
	require.NoError(t, err)
	p := &process{t: t, cmd: exec.Command(program, args...), logs: &bytes.Buffer{}}
	p.cmd.Env = append(os.Environ(), runAsNode+"=1", "GORACE=atexit_sleep_ms=0")
	p.cmd.Stderr = p.logs
	stdout, err := p.cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, p.cmd.Start())
	t.Cleanup(p.kill)
	line, err := bufio.NewReader(stdout).ReadBytes('\n')
	if err != nil {
		p.kill()
		t.Fatalf("the node did not start: %v\n%s", err, p.logs)
	}
	require.NoError(t, json.Unmarshal(line, &p.startupInfo))
	return p
}

// kill stops the process immediately, without letting it leave the cluster.
func (p *process) kill() {
	if p.cmd.ProcessState == nil {
		_ = p.cmd.Process.Kill()
		_ = p.cmd.Wait()
	}
}

// do sends a request and returns the status and body of the response.
func (p *process) do(method, path, body string) (int, string) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, "http://"+p.HTTP+path, strings.NewReader(body))
	require.NoError(p.t, err)
	response, err := http.DefaultClient.Do(request)
	require.NoError(p.t, err)
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	require.NoError(p.t, err)
	return response.StatusCode, string(content)
}

func (p *process) put(key, value string) {
	p.t.Helper()
	status, body := p.do(http.MethodPut, "/kv/"+key, value)
	require.Equal(p.t, http.StatusNoContent, status, body)
}

func (p *process) remove(key string) {
	p.t.Helper()
	status, body := p.do(http.MethodDelete, "/kv/"+key, "")
	require.Equal(p.t, http.StatusNoContent, status, body)
}

// awaitContent waits until the node has exactly this content.
func (p *process) awaitContent(want map[string]string) {
	p.t.Helper()
	var have map[string]json.RawMessage
	p.awaitThat(func() bool {
		_, body := p.do(http.MethodGet, "/kv", "")
		have = nil
		return json.Unmarshal([]byte(body), &have) == nil && sameContent(have, want)
	}, func() string { return fmt.Sprintf("it holds %s instead of %s", have, want) })
}

func sameContent(have map[string]json.RawMessage, want map[string]string) bool {
	if len(have) != len(want) {
		return false
	}
	for key, value := range want {
		if string(have[key]) != value {
			return false
		}
	}
	return true
}

func TestStoreReplicatesAcrossProcesses(t *testing.T) {
	t.Parallel()
	const key = "AAECAwQFBgcICQoLDA0ODw=="
	a := startProcess(t, "-name", "a", "-key", key)
	b := startProcess(t, "-name", "b", "-key", key, "-join", a.Gossip)
	c := startProcess(t, "-name", "c", "-key", key, "-join", a.Gossip+","+b.Gossip)

	content := map[string]string{"color": `"blue"`, "number": `7`, "list": `[1,{"x":null}]`}
	for name, value := range content {
		a.put(name, value)
	}
	a.put("gone", `1`)
	for _, p := range []*process{a, b, c} {
		p.awaitContent(map[string]string{
			"color": `"blue"`, "number": `7`, "list": `[1,{"x":null}]`, "gone": `1`,
		})
	}

	// Nodes change and delete keys that another node has set.
	b.put("number", `8`)
	c.remove("gone")
	content["number"] = `8`
	for _, p := range []*process{a, b, c} {
		p.awaitContent(content)
	}

	// A node is killed, and restarts at the same address without its data.
	c.kill()
	a.put("meanwhile", `true`)
	content["meanwhile"] = `true`
	c = startProcess(t, "-name", "c", "-key", key, "-gossip", c.Gossip, "-join", b.Gossip)
	c.awaitContent(content)

	// It is a full member again.
	c.put("back", `1`)
	content["back"] = `1`
	for _, p := range []*process{a, b, c} {
		p.awaitContent(content)
	}
}

func TestAPIHandlesRequests(t *testing.T) {
	t.Parallel()
	p := startProcess(t, "-name", "alone")

	status, _ := p.do(http.MethodGet, "/kv/none", "")
	require.Equal(t, http.StatusNotFound, status)
	status, _ = p.do(http.MethodPut, "/kv/k", "not json")
	require.Equal(t, http.StatusBadRequest, status)
	for path, body := range map[string]string{"/kv/k": "\"bl\xfc\"", "/kv/%fc": "1"} { // Latin-1
		status, response := p.do(http.MethodPut, path, body)
		require.Equal(t, http.StatusBadRequest, status)
		require.Contains(t, response, "UTF-8")
	}
	status, _ = p.do(http.MethodPut, "/kv/k", `"`+strings.Repeat("x", 64<<10)+`"`)
	require.Equal(t, http.StatusRequestEntityTooLarge, status)
	status, body := p.do(http.MethodGet, "/kv", "")
	require.Equal(t, http.StatusOK, status)
	require.JSONEq(t, `{}`, body)

	p.put("k", `"`+strings.Repeat("x", 60_000)+`"`)
	p.put("k", "\ufeff"+`{"a":1}`) // with a byte order mark
	status, body = p.do(http.MethodGet, "/kv/k", "")
	require.Equal(t, http.StatusOK, status)
	require.JSONEq(t, `{"a":1}`, body)

	p.remove("k")
	status, _ = p.do(http.MethodGet, "/kv/k", "")
	require.Equal(t, http.StatusNotFound, status)

	_, body = p.do(http.MethodGet, "/members", "")
	require.JSONEq(t, `[{"name":"alone","address":"`+p.Gossip+`"}]`, body)

	status, body = p.do(http.MethodGet, "/status", "")
	require.Equal(t, http.StatusOK, status)
	require.Contains(t, body, "<h1>alone</h1>")
}

func TestFlagsRejectInvalidValues(t *testing.T) {
	for args, want := range map[string]int{
		"-h":                        0,
		"-unknown":                  2,
		"-key nothex":               1,
		"-key 00":                   1,
		"-gossip nowhere":           1,
		"-network moon":             1,
		"-keys /nonexistent":        1,
		"-tls /nonexistent":         1,
		"-ca /nonexistent":          1,
		"-gossip 127.0.0.1:x":       1,
		"-name x -join 127.0.0.1:1": 1,
	} {
		var out, errOut bytes.Buffer
		require.Equal(t, want, command(t.Context(), strings.Fields(args), &out, &errOut), args)
		require.Empty(t, out.String(), args)
		require.NotEmpty(t, errOut.String(), args)
	}
}

func TestInterruptedNodeLeaves(t *testing.T) {
	t.Parallel()
	stays := startProcess(t, "-name", "stays")
	ctx, interrupt := context.WithCancel(t.Context())
	reader, writer := io.Pipe()
	ended := make(chan int, 1)
	go func() {
		ended <- command(ctx, []string{"-name", "goes", "-join", stays.Gossip}, writer, io.Discard)
	}()
	_, err := bufio.NewReader(reader).ReadBytes('\n')
	require.NoError(t, err)
	interrupt()
	require.Equal(t, 0, <-ended)
	_, body := stays.do(http.MethodGet, "/members", "")
	require.JSONEq(t, `[{"name":"stays","address":"`+stays.Gossip+`"}]`, body)
}
