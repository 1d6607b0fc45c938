// Package hostile sends the same hostile input to nodes of this library and of
// hashicorp/memberlist v0.7.0, and measures how much they then hold in memory, send, log or
// lose.
//
//	go run ./sim/cmd/hostile -out results    all cases, three rounds; writes hostile.txt
//
// Each [Case] is one kind of input. It goes through a network in memory. The figures come from
// the API that both libraries share, the packets that the nodes send, their log, and the heap
// of the process. Time is virtual, so an experiment can watch a cluster for hours. Processor
// time is real.
//
// Each case has a limit, which is documented. The tests run each case with little input, and
// fail if this library exceeds the limit.
package hostile
