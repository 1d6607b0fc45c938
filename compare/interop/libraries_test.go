package interop_test

// This file names the libraries under test.

import (
	"github.com/memberlist/memberlist/compare/internal/node"
	"github.com/memberlist/memberlist/compare/internal/node/ours"
	reference "github.com/memberlist/memberlist/compare/internal/node/theirs"
)

// The two libraries of a mixed cluster.
var (
	theirs      node.Library = reference.Library{}
	thisLibrary node.Library = ours.Library{}
)
