// Package test holds the tests that use only the exported API of memberlist, one file per feature.
// Most of them run whole clusters on a MockNetwork in virtual time.
package test
