package main

// This file implements what operators need: readiness, key status and metrics.

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/memberlist/memberlist"
)

// adminAPI serves the endpoints for operators and their tools.
type adminAPI struct {
	list       *memberlist.Memberlist
	minMembers int // minimum number of members for the node to be ready
}

// handle registers the endpoints with mux.
func (o *adminAPI) handle(mux *http.ServeMux) {
	// By the time membership has settled, the node has exchanged its values with a peer.
	mux.Handle("GET /ready", o.list.ReadyHandler(memberlist.SettleOptions{MinMembers: o.minMembers}))
	mux.HandleFunc("GET /keys", o.keys)
	mux.HandleFunc("GET /metrics", o.metrics)
	mux.Handle("GET /status", o.list.StatusHandler(memberlist.StatusOptions{Title: "kv"}))
}

type keyState struct {
	Fingerprint string    `json:"fingerprint"`
	Primary     bool      `json:"primary"`
	LastUsed    time.Time `json:"last_used"`
}

// keys shows when each key last decrypted a message. It does not reveal the keys themselves.
func (o *adminAPI) keys(w http.ResponseWriter, _ *http.Request) {
	keys := []keyState{}
	for _, k := range o.list.KeyringStatus() {
		keys = append(keys, keyState{k.Fingerprint, k.Primary, k.LastUsed()})
	}
	writeJSON(w, http.StatusOK, keys)
}

// metrics writes the metrics in the Prometheus text format. An application that has a Prometheus
// registry can use this repository's prometheus module instead.
func (o *adminAPI) metrics(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4")
	writeMetrics(w, o.list.EachMetric)
}

// eachMetric is the type of Memberlist.EachMetric.
type eachMetric func(yield func(name, help, kind, unit string, value float64, labels []string))

func writeMetrics(w io.Writer, each eachMetric) {
	escapeHelp := strings.NewReplacer(`\`, `\\`, "\n", `\n`)
	last := ""
	each(func(name, help, kind, _ string, value float64, labels []string) {
		if name != last {
			fmt.Fprintf(w, "# HELP %s %s\n# TYPE %s %s\n", name, escapeHelp.Replace(help), name, kind)
		}
		last = name
		fmt.Fprintf(w, "%s%s %s\n", name, labelText(labels), strconv.FormatFloat(value, 'g', -1, 64))
	})
}

// labelText formats alternating names and values, as in {state="alive"}.
func labelText(labels []string) string {
	escape := strings.NewReplacer(`\`, `\\`, "\n", `\n`, `"`, `\"`)
	var pairs []string
	for i := 0; i+1 < len(labels); i += 2 {
		pairs = append(pairs, labels[i]+`="`+escape.Replace(labels[i+1])+`"`)
	}
	if pairs == nil {
		return ""
	}
	return "{" + strings.Join(pairs, ",") + "}"
}
