package lint

// This file checks that strings which point into a receive buffer do not outlive the buffer.

import (
	"fmt"
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const borrowedType = "borrowedString"

// borrowedHelpers are the functions that, like the type's methods, may access its field.
var borrowedHelpers = []string{"borrow", "borrowBytes", "lookupBorrowed"}

// leaks returns the places where a borrowed string could be retained: its field is accessed, or it
// is passed or stored as another type.
func (p *checkedPackage) leaks() (found []string) {
	report := func(n ast.Node, what string) {
		found = append(found, fmt.Sprintf("%s: %s", fset.Position(n.Pos()), what))
	}
	for _, decl := range p.declarations() {
		name := declarationName(decl)
		if strings.HasPrefix(name, borrowedType+".") || slices.Contains(borrowedHelpers, name) {
			continue
		}
		for n := range ast.Preorder(decl) {
			switch n := n.(type) {
			case *ast.SelectorExpr:
				if _, isField := p.Uses[n.Sel].(*types.Var); isField && isBorrowed(p.TypeOf(n.X)) {
					report(n, "the field of a borrowed string is accessed")
				}
			case *ast.CallExpr:
				for i, arg := range n.Args {
					if isBorrowed(p.TypeOf(arg)) && !p.takesBorrowed(n, i) {
						report(arg, "a borrowed string is passed as another type")
					}
				}
			case *ast.CompositeLit:
				if p.storesBorrowed(n) {
					report(n, "a borrowed string is stored as another type")
				}
			}
		}
	}
	return found
}

func isBorrowed(t types.Type) bool {
	if pointer, ok := t.(*types.Pointer); ok {
		t = pointer.Elem()
	}
	named, ok := t.(*types.Named)
	return ok && named.Obj().Name() == borrowedType
}

// takesBorrowed reports whether the called function's parameter i is a borrowed string.
func (p *checkedPackage) takesBorrowed(call *ast.CallExpr, i int) bool {
	f, ok := p.TypeOf(call.Fun).(*types.Signature)
	return ok && i < f.Params().Len() && isBorrowed(f.Params().At(i).Type())
}

// storesBorrowed reports whether a slice, array or map of another type contains a borrowed string.
func (p *checkedPackage) storesBorrowed(literal *ast.CompositeLit) bool {
	container, ok := p.TypeOf(literal).Underlying().(interface{ Elem() types.Type })
	if !ok || isBorrowed(container.Elem()) {
		return false
	}
	return slices.ContainsFunc(literal.Elts, func(e ast.Expr) bool {
		if pair, ok := e.(*ast.KeyValueExpr); ok {
			e = pair.Value
		}
		return isBorrowed(p.TypeOf(e))
	})
}

// The compiler accepts a borrowed string as an argument of type any, so a log line or an error
// could retain it. Such places must make a copy.
func TestBorrowedStringsDoNotLeak(t *testing.T) {
	p := rootPackage()
	require.NotNil(t, p.Scope().Lookup(borrowedType))
	require.Empty(t, p.leaks())
}

func TestBorrowedStringCheckFindsViolations(t *testing.T) {
	head := strings.ReplaceAll(`package p
type T struct{ text string }
func (b T) own() string { return b.text }
type message struct { Node T }
func f(b T) {}
func log(args ...any) {}
func g(m *message) {
`, "T", borrowedType)
	for body, want := range map[string]int{
		"f(m.Node)":                          0,
		"log(m.Node.own())":                  0,
		"_ = message{Node: m.Node}":          0,
		"_ = []" + borrowedType + "{m.Node}": 0,
		"log(m.Node)":                        1,
		"log(&m.Node)":                       1,
		"_ = any(m.Node)":                    1,
		"_ = m.Node.text":                    1,
		"log([]any{m.Node}...)":              1,
		`_ = map[string]any{"a": m.Node}`:    1,
	} {
		require.Len(t, typeCheck(parse("p.go", head+body+"\n}")).leaks(), want, body)
	}
}
