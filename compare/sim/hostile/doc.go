// Package hostile sends the same hostile input to nodes of this library and of hashicorp/memberlist
// v0.7.0, and measures how much they then retain in memory, send, log or lose.
//
//	go run ./sim/cmd/hostile -out results  all cases, three rounds; writes hostile.txt
//
// Each [Case] is one kind of input, which is sent over an in-memory network. The measurements come
// from the API that both libraries share, the packets that the nodes send, their logs, and the
// process's heap. Time is virtual, so an experiment can observe a cluster for hours. CPU time is
// real.
//
// Each case has a documented limit. The tests run the cases with small inputs and fail if this
// library exceeds a limit. They skip the ratios of CPU times, which the part "hostile" of
// .ci/nightly checks.
package hostile
