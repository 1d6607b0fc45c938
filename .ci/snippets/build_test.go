package snippets

// This file builds all variants into one executable. They also share one package, because each
// package that uses the library is slow to compile. Each variant has a file of its own, so the
// compiler still rejects a missing or an unused import.

import (
	"fmt"
	"go/ast"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// mainFile runs the variant whose index is in the environment, and has the functions through which
// the checks observe a node. Its parameter is the list of the variants' main functions.
const mainFile = `package main

import (
	"context"
	"fmt"
	"os"

	"github.com/memberlist/memberlist"
)

func main() {
	variants := map[string]func(){%s}
	variants[os.Getenv("VARIANT")]()
}

func printChanges(ctx context.Context, list *memberlist.Memberlist) {
	for change := range list.Changes(ctx) {
		fmt.Println("observed:", change.Node.Name, change.Node.State, string(change.Node.Meta))
	}
}

func printPlacement(members []*memberlist.Node) { fmt.Println("placed on", len(members), "members") }
`

// build returns a directory with the executable hello and the key file of the tutorial.
func build(t *testing.T, variants []variant) (dir string) {
	dir = t.TempDir()
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	var mains, legend strings.Builder
	for i, v := range variants {
		calls := "go printChanges(ctx, list)\n" + v.check.call + "\n"
		observed := v.program.replace(v.program.statement("list.Members()").before(), calls)
		write(fmt.Sprintf("variant%d.go", i), string(observed.withSuffix(fmt.Sprint(i))))
		fmt.Fprintf(&mains, `"%d": main%[1]d, `, i)
		fmt.Fprintf(&legend, "variant%d.go is %s\n", i, v.name)
	}
	write("main.go", fmt.Sprintf(mainFile, mains.String()))
	write("cluster.key", strings.Repeat("0123456789abcdef", 4))

	// A workspace finds the library and its dependencies without a call of go mod tidy.
	library, err := filepath.Abs(repository)
	if err != nil {
		t.Fatal(err)
	}
	write("go.mod", "module hello\n\ngo 1.27.0\n")
	write("go.work", fmt.Sprintf("go 1.27.0\n\nuse .\nuse %q\n", library))
	command := exec.Command("go", "build", "-gcflags=-e -N -l", "-ldflags=-s -w", "-o", "hello")
	command.Dir = dir
	command.Env = append(os.Environ(), "GOWORK="+filepath.Join(dir, "go.work"))
	if output, err := command.CombinedOutput(); err != nil {
		t.Fatalf("a snippet does not compile: %v\n%s\n%s", err, output, legend.String())
	}
	return dir
}

// withSuffix appends a suffix to the names of the program's top-level functions and types.
func (p program) withSuffix(suffix string) program {
	file := p.parse()
	declared := make(map[string]bool)
	for _, decl := range file.Decls {
		if function, ok := decl.(*ast.FuncDecl); ok && function.Recv == nil {
			declared[function.Name.Name] = true
		}
		if types, ok := decl.(*ast.GenDecl); ok && types.Tok == token.TYPE {
			for _, spec := range types.Specs {
				declared[spec.(*ast.TypeSpec).Name.Name] = true
			}
		}
	}
	// The last identifier comes first, so that the positions of the others stay valid.
	for _, node := range slices.Backward(slices.Collect(ast.Preorder(file))) {
		if name, ok := node.(*ast.Ident); ok && name != file.Name && declared[name.Name] {
			p = p.replace(spanOf(name).after(), suffix)
		}
	}
	return p
}
