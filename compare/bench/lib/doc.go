// Package lib is an alias for one of the two libraries: this repository's with the build tag
// "ours", and hashicorp/memberlist otherwise. The benchmarks import it instead of either library,
// so the same code measures both.
package lib
