// Command typecheck reports what would not compile in the packages of the given directories, with their tests, for the
// system that GOOS and GOARCH name. It takes seconds, where compiling the standard library for a system takes a minute.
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
	positions, failed := token.NewFileSet(), false
	config := types.Config{
		Importer: importer.ForCompiler(positions, "source", nil),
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
				file, err := parser.ParseFile(positions, filepath.Join(dir, name), nil, parser.SkipObjectResolution)
				if err != nil {
					log.Fatal(err)
				}
				files = append(files, file)
			}
			_, _ = config.Check(dir, positions, files, nil) // Error gets all errors
		}
	}
	if failed {
		os.Exit(1)
	}
}
