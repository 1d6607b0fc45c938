package lwwmap

// This file benchmarks writes to a map, and loading a saved map.

import (
	"fmt"
	"strings"
	"testing"
)

type service struct {
	Address string
	Port    int
	Tags    []string
}

func newService(i, numTags int) service {
	return service{Address: fmt.Sprint("host-", i), Port: 8000 + i%100, Tags: strings.Fields(strings.Repeat("primary ", numTags))}
}

func newServiceMap(b *testing.B, numKeys int) *Map[service] {
	m := New(Options[service]{Node: "a"})
	for i := range numKeys {
		if err := m.Set(fmt.Sprint("key-", i), newService(i, 2)); err != nil {
			b.Fatal(err)
		}
	}
	return m
}

func BenchmarkSet(b *testing.B) {
	for _, numTags := range []int{2, 500} {
		b.Run(fmt.Sprint("tags=", numTags), func(b *testing.B) {
			m := newServiceMap(b, 1000)
			value := newService(1, numTags)
			for b.Loop() {
				if err := m.Set("key-1", value); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func BenchmarkLoad(b *testing.B) {
	for _, numKeys := range []int{10, 50_000} {
		b.Run(fmt.Sprint("keys=", numKeys), func(b *testing.B) {
			state := newServiceMap(b, numKeys).State()
			for b.Loop() {
				if err := newServiceMap(b, 0).Load(state); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
