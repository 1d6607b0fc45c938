// Command report compares TLS transports and writes a table.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/memberlist/memberlist/compare/bench/tls"
	"github.com/memberlist/memberlist/compare/internal/report"
)

func main() {
	var out string
	report.OutVar(&out, "`directory` for performance-tls.txt (default standard output)")
	quick := flag.Bool("quick", false, "a fifth of the work")
	flag.Parse()
	part := 1
	if *quick {
		part = 5
	}
	table, err := measure(part)
	if err == nil {
		err = report.Write(out, "performance-tls.txt", fmt.Sprintf("%s\n%s %d measurements.\n\n%s", report.Provenance("make bench-tls"), intro, repetitions, table))
	}
	if err != nil {
		log.Fatal(err)
	}
}

const intro = "Combined CPU time and allocations of sender and receiver per 200-byte packet. Medians of"

// repetitions is the number of measurements of each transport and workload. The transports are
// measured in round-robin order.
const repetitions = 5

// measure returns a table of the cost per packet for each workload. It divides the number of rounds
// by parts.
func measure(parts int) (string, error) {
	dir, err := os.MkdirTemp("", "tls")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	files, err := tls.WriteFiles(dir)
	if err != nil {
		return "", err
	}
	rows := [][]string{{"Workload"}}
	for _, k := range tls.Kinds {
		rows[0] = append(rows[0], k.Name)
	}
	rows[0] = append(rows[0], "Allocations, in column order")
	for _, w := range []struct {
		name                          string
		receivers, burst, rounds, few int
	}{
		{"One packet at a time", 1, 1, 10000, 60},
		{"Gossip round: one packet to each of 3 nodes", 3, 1, 4000, 20},
		{"Bursts of 64 packets to one node", 1, 64, 800, 1},
	} {
		times, allocs := make([][]float64, len(tls.Kinds)), make([][]float64, len(tls.Kinds))
		for range repetitions {
			for i, k := range tls.Kinds {
				log.Print(w.name, ", ", k.Name)
				cost, err := tls.Sending(k, files, w.receivers, w.burst, max(1, k.Rounds(w.rounds, w.few)/parts))
				if err != nil { // some packets were lost
					log.Print(err)
				}
				times[i], allocs[i] = append(times[i], cost.Nanoseconds), append(allocs[i], cost.Allocs)
			}
		}
		row, all := []string{w.name}, []string(nil)
		for i := range tls.Kinds {
			row = append(row, report.Nanoseconds(report.Quantile(times[i], 0.5)))
			all = append(all, report.Number(report.Quantile(allocs[i], 0.5)))
		}
		rows = append(rows, append(row, strings.Join(all, ", ")))
	}
	return report.Table(1, rows...), nil
}
