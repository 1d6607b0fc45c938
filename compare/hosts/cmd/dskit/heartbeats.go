package main

// This file defines the stored value. It is gossiped like a dskit ring, whose package would add
// many dependencies.

import (
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/grafana/dskit/kv/memberlist"
)

// heartbeats holds the Unix time of each node's latest heartbeat, by name.
type heartbeats map[string]int64

// Merge adopts and returns the newer heartbeats, which dskit then broadcasts.
func (h heartbeats) Merge(other memberlist.Mergeable, _ bool) (memberlist.Mergeable, error) {
	newer := heartbeats{}
	for name, at := range other.(heartbeats) {
		if at > h[name] {
			newer[name] = at
		}
	}
	if len(newer) == 0 {
		return nil, nil
	}
	maps.Copy(h, newer)
	return newer, nil
}

func (h heartbeats) MergeContent() []string                { return slices.Collect(maps.Keys(h)) }
func (h heartbeats) RemoveTombstones(time.Time) (int, int) { return 0, 0 }
func (h heartbeats) Clone() memberlist.Mergeable           { return maps.Clone(h) }

type heartbeatCodec struct{}

func (heartbeatCodec) CodecID() string                  { return "heartbeats" }
func (heartbeatCodec) Encode(value any) ([]byte, error) { return json.Marshal(value) }

func (heartbeatCodec) Decode(data []byte) (any, error) {
	h := heartbeats{}
	err := json.Unmarshal(data, &h)
	return h, err
}
