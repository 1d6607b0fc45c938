//go:build linux

package kernel

// This file lists the fault schedules.

import "time"

// A Schedule injects a fault into an idle cluster for a given duration.
type Schedule struct {
	Name  string // selects the schedule with -run, and seeds its random choices
	Title string // the label in the report
	For   time.Duration
	Quick bool // whether the quick run includes the schedule
	fault fault
}

// Schedules returns all schedules, which are designed for clusters of 24 nodes. The longest come
// first, which shortens a parallel run.
func Schedules() []*Schedule {
	const quick, long = true, false
	randomFaults := randomSequence(restartNodes(1), restartNodes(8), restartAtNewAddress(2), stallNodes(1), stallNodes(8), stallNodes(16), starveCPU(8),
		exhaustFiles(8), partition(1), partition(12), disableInterfaces(4), dropPackets(25), dropPackets(50), blockOneWay(8), blockUDP(8),
		blackholeTCP, rejectTCP, delayPackets(maxPacketDelay, 0.25))
	const halfMinute = 30 * time.Second
	return []*Schedule{
		{"faults at random, draw 1", "Random faults, sequence 1", 15 * time.Minute, long, randomFaults},
		{"faults at random, draw 2", "Random faults, sequence 2", 15 * time.Minute, long, randomFaults},
		{"faults at random, draw 3", "Random faults, sequence 3", 15 * time.Minute, long, randomFaults},
		{"faults at random, draw 4", "Random faults, sequence 4", 15 * time.Minute, long, randomFaults},
		{"faults at random, draw 5", "Random faults, sequence 5", 15 * time.Minute, long, randomFaults},
		{"faults at random, draw 6", "Random faults, sequence 6", 15 * time.Minute, long, randomFaults},
		{"faults at random, draw 7", "Random faults, sequence 7", 15 * time.Minute, long, randomFaults},
		{"faults at random, draw 8", "Random faults, sequence 8", 15 * time.Minute, long, randomFaults},
		{"faults at random", "Random faults", 2 * time.Minute, quick, randomFaults},
		{"halves parted", "Cluster split in half", 90 * time.Second, quick, partition(12)},
		{"halves parted", "Cluster split in half", 20 * time.Second, quick, partition(12)},
		{"1 node parted from the rest", "1 node isolated", 90 * time.Second, quick, partition(1)},
		{"1 node parted from the rest", "1 node isolated", 20 * time.Second, quick, partition(1)},
		{"8 nodes killed, one after the other", "8 nodes killed in sequence", 16 * time.Second, quick, killNodes(8)},
		{"4 nodes restarted at new addresses", "4 nodes restarted at new addresses", time.Second, quick, restartAtNewAddress(4)},
		{"all nodes restarted", "All nodes restarted", time.Second, quick, restartNodes(24)},
		{"1 node stopped", "1 node stalled", 5 * time.Second, long, stallNodes(1)},
		{"1 node stopped", "1 node stalled", 40 * time.Second, quick, stallNodes(1)},
		{"8 nodes stopped", "8 nodes stalled", 5 * time.Second, long, stallNodes(8)},
		{"8 nodes stopped", "8 nodes stalled", 15 * time.Second, quick, stallNodes(8)},
		{"8 nodes stopped", "8 nodes stalled", 40 * time.Second, long, stallNodes(8)},
		{"16 nodes stopped", "16 nodes stalled", 5 * time.Second, quick, stallNodes(16)},
		{"16 nodes stopped", "16 nodes stalled", 15 * time.Second, long, stallNodes(16)},
		{"16 nodes stopped", "16 nodes stalled", 40 * time.Second, quick, stallNodes(16)},
		{"8 nodes with 5 % of a processor", "8 nodes limited to 5% of a CPU", halfMinute, quick, starveCPU(8)},
		{"all nodes with 5 % of a processor", "All nodes limited to 5% of a CPU", halfMinute, long, starveCPU(24)},
		{"8 nodes without file descriptors", "8 nodes out of file descriptors", halfMinute, quick, exhaustFiles(8)},
		{"10 % of packets lost", "10% packet loss", halfMinute, long, dropPackets(10)},
		{"25 % of packets lost", "25% packet loss", halfMinute, quick, dropPackets(25)},
		{"40 % of packets lost", "40% packet loss", halfMinute, long, dropPackets(40)},
		{"50 % of packets lost", "50% packet loss", halfMinute, quick, dropPackets(50)},
		{"packets out of order, up to 100 ms late", "Packets reordered, with delays of up to 100 ms", halfMinute, quick, delayPackets(maxPacketDelay, 0)},
		{"half of all packets delivered twice", "50% of packets duplicated", halfMinute, quick, delayPackets(time.Millisecond, 0.5)},
		{"8 nodes cannot send to 8 others", "One-way partition: 8 nodes cannot send to 8 others", halfMinute, quick, blockOneWay(8)},
		{"4 network interfaces down", "4 network interfaces down", halfMinute, quick, disableInterfaces(4)},
		{"UDP closed at 8 nodes", "UDP blocked at 8 nodes", halfMinute, quick, blockUDP(8)},
		{"TCP closed", "TCP connections refused", halfMinute, quick, rejectTCP},
		{"TCP black-holed", "TCP traffic dropped", halfMinute, quick, blackholeTCP},
	}
}

const maxPacketDelay = 100 * time.Millisecond
