// Package versions tests clusters that mix this library with several versions of
// github.com/hashicorp/memberlist. Each node is a process built with one version.
package versions
