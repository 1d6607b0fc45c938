// Package released starts nodes of the baseline commit of this library. See package node.
//
// The release exists only in the repository's history, so this file is a placeholder. Package
// checkout builds programs in which a copy of package ours, bound to the release, takes its place.
package released

import (
	"errors"

	"github.com/memberlist/memberlist/compare/internal/node"
)

// Library implements [node.ExtendedLibrary]. The placeholder cannot be used.
type Library struct{ node.ExtendedLibrary }

// Start fails, because the program was built without the release.
func (Library) Start(node.Options) (node.Node, error) {
	return nil, errors.New("released: this program was not built with checkout.BuildWithRelease")
}
