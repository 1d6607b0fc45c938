package main

// This file tests the demo's flags, output and status pages.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestMain runs the command instead of the tests if EXAMPLE is set.
func TestMain(m *testing.M) {
	if os.Getenv("EXAMPLE") != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

func TestFlagsSetExitStatus(t *testing.T) {
	for args, want := range map[string]int{"-h": 0, "-nodes 3": 2, "-nodes 65": 2, "-nodes x": 2, "-unknown": 2, "5": 2, "-http nowhere": 1} {
		command := exec.Command(os.Args[0], strings.Fields(args)...)
		command.Env = append(os.Environ(), "EXAMPLE=1")
		out, err := command.CombinedOutput()
		require.NotEmpty(t, out, args)
		status := 0
		if exit := (*exec.ExitError)(nil); errors.As(err, &exit) {
			status = exit.ExitCode()
		}
		require.Equal(t, want, status, "%s: %s", args, out)
	}
}

func newDemo(out io.Writer) *demo {
	return &demo{out: out, logs: io.Discard, nodes: map[string]*node{}}
}

func TestDemoFailsWhenInterrupted(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorContains(t, newDemo(io.Discard).run(ctx, 5, ""), "5 nodes start")
}

func TestDemoIndexListsNodesInNumericOrder(t *testing.T) {
	d := newDemo(io.Discard)
	var want []string
	for i := 1; i <= 12; i++ {
		name := fmt.Sprint("node-", i)
		require.NoError(t, d.start(name))
		defer d.nodes[name].Shutdown()
		want = append(want, "/"+name+"/")
	}
	index := httptest.NewRecorder()
	d.page(index, httptest.NewRequest(http.MethodGet, "/", nil))
	require.Equal(t, want, regexp.MustCompile(`/node-\d+/`).FindAllString(index.Body.String(), -1))
}

func TestDemoPrintsViewsAndServesPages(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	out, in := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		ended <- newDemo(in).run(ctx, 9, "127.0.0.1:0")
		in.Close()
	}()
	var output strings.Builder
	buf := make([]byte, 1<<16)
	for !strings.Contains(output.String(), "Press Ctrl-C") {
		n, err := out.Read(buf)
		require.NoError(t, err, output.String())
		output.Write(buf[:n])
	}
	require.Contains(t, output.String(), "  node-1   9 alive\n")
	require.Contains(t, output.String(), " 8 alive, 1 dead; last broadcast \"hello\"\n")
	pages := regexp.MustCompile(`http://\S+`).FindString(output.String())
	for path, want := range map[string]string{
		"":        `(?s)node-4</a><td>127.0.0.1:\d+<td>none, because it has stopped.*"/node-9/">.*\d alive`,
		"node-1/": "node-2",
		"node-4/": "left",
	} {
		response, err := (&http.Client{Timeout: time.Minute}).Get(pages + path)
		require.NoError(t, err)
		body, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Regexp(t, want, string(body))
	}
	cancel()
	require.NoError(t, <-ended)
}
