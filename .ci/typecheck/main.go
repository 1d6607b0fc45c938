// Command typecheck type-checks the packages in the given directories, including their tests, for
// the target that GOOS and GOARCH select. It takes seconds, whereas compiling the standard library
// for another target takes a minute.
package main

import (
	"fmt"
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"log"
	"os"
	"path/filepath"
	"slices"
)

func main() {
	fset, failed := token.NewFileSet(), false
	config := types.Config{
		Importer: importer.ForCompiler(fset, "source", nil),
		Sizes:    types.SizesFor("gc", build.Default.GOARCH),
		Error: func(err error) {
			fmt.Fprintln(os.Stderr, err)
			failed = true
		},
	}
	for _, dir := range os.Args[1:] {
		p, err := build.ImportDir(dir, 0)
		if err != nil {
			log.Fatal(err)
		}
		for _, names := range [][]string{p.GoFiles, slices.Concat(p.GoFiles, p.TestGoFiles), p.XTestGoFiles} {
			var files []*ast.File
			for _, name := range names {
				file, err := parser.ParseFile(fset, filepath.Join(dir, name), nil, parser.SkipObjectResolution)
				if err != nil {
					log.Fatal(err)
				}
				files = append(files, file)
			}
			_, _ = config.Check(dir, fset, files, nil) // config.Error receives every error
		}
	}
	if failed {
		os.Exit(1)
	}
}
