package tls

// This file is a smoke test of the transports that are compared.

import "testing"

// Each transport delivers every packet under a light load.
func TestKindsCarryPackets(t *testing.T) {
	files, err := WriteFiles(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	for _, k := range Kinds {
		cost, err := Sending(k, files, 1, 1, k.Rounds(200, 5))
		if err != nil {
			t.Errorf("%s: %v", k.Name, err)
		}
		t.Logf("%s: %.0f ns and %.1f allocations for a packet", k.Name, cost.Nanoseconds, cost.Allocs)
	}
}
