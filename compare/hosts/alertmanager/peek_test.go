// Package alertmanager tests Peek against the cluster package of real Alertmanager.
package alertmanager

import (
	"context"
	"io"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/alertmanager/cluster"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/memberlist/memberlist"
)

// Peek can read the member list of an Alertmanager cluster.
func TestPeekAtAlertmanager(t *testing.T) {
	create := func(known ...string) *cluster.Peer {
		p, err := cluster.Create(slog.New(slog.NewTextHandler(io.Discard, nil)), prometheus.NewRegistry(), "127.0.0.1:0", "", known, false,
			time.Minute, 200*time.Millisecond, 10*time.Second, 10*time.Second, 500*time.Millisecond, time.Second, nil, false, "lab", "")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = p.Leave(0) })
		if err := p.Join(10*time.Second, time.Minute); err != nil {
			t.Fatal(err)
		}
		return p
	}
	a := create()
	b := create(a.Self().Address())
	for _, p := range []*cluster.Peer{a, b} {
		got, err := memberlist.Peek(context.Background(), p.Self().Address(), memberlist.PeekOptions{Label: "lab"})
		if err != nil {
			t.Fatal(err)
		}
		if len(got.Nodes) != 2 || p.ClusterSize() != 2 {
			t.Errorf("%d nodes are listed, the cluster has %d", len(got.Nodes), p.ClusterSize())
		}
	}
	if _, err := memberlist.Peek(context.Background(), a.Self().Address(), memberlist.PeekOptions{}); err == nil {
		t.Error("the label does not matter")
	}
}
