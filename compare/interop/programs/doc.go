// Package programs has small programs that use github.com/hashicorp/memberlist in the same ways
// as other projects, written as tests. They import the library only under that path. So they run with memberlist
// itself (go test ./interop/programs), and with this library if there is a replace directive.
// TestDropInApplicationsPassWithThisLibrary in package interop runs them in that way.
package programs
