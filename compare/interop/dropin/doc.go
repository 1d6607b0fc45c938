// Package dropin contains small applications, written as tests, that use
// github.com/hashicorp/memberlist the way other projects do. They import the library only under
// that path, so they run with hashicorp/memberlist itself (go test ./interop/dropin) and, given a
// replace directive, with this library. TestDropInApplicationsPassWithThisLibrary in package
// interop does the latter.
package dropin
