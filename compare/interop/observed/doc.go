// Package observed compares what an application observes with github.com/hashicorp/memberlist
// v0.7.0 and with this library: return values, Members, and which callbacks run, with what
// arguments, in which order and how often.
//
// Each test is a scenario that imports only github.com/hashicorp/memberlist. It runs with v0.7.0 in
// the test's process, and with this library in a child process that is built from the same source
// with a replace directive. The two runs must make the same observations, except for those that the
// test states as a difference. A difference says what each library shows, and either quotes the
// passage of docs/migrating.md that covers it, or says why no application can mind. The test also
// fails if a stated difference no longer occurs, or if the guide lacks the passage.
//
// Every scenario also fails if this library passes an empty ack payload, metadata, address, message
// or user state to a callback although no node has supplied one, unless a difference quotes the
// guide for that case.
//
// Both libraries draw random numbers, so a scenario observes only what does not depend on them. To
// see all observations of a scenario, run it with -v:
//
//	go test ./interop/observed -v -run TestJoinCallbacks
package observed
