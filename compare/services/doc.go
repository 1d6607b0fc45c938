// Package services tests TLS clusters whose certificates and configurations come from go-spiffe and
// net/http, and runs the memberlist command against them. It also runs the recipes of docs/tls.md.
// It is a module of its own, so that the library does not depend on go-spiffe. All sockets are on
// loopback.
//
//	go test -C compare/services -race ./...
package services
