package test

// This file checks that the examples in the API documentation can be copied into an application.

import (
	"bytes"
	"errors"
	"fmt"
	"go/ast"
	"go/doc"
	"go/format"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const libraryPath = "github.com/memberlist/memberlist"

// The examples are in package memberlist, so the compiler lets them use unexported names and test
// helpers. A reader sees neither, only the code that go/doc extracts.
func TestExamplesCompileOutsidePackage(t *testing.T) {
	t.Parallel()
	fset := token.NewFileSet()
	names, err := filepath.Glob("../example*_test.go")
	require.NoError(t, err)
	var files []*ast.File
	for _, name := range names {
		file, err := parser.ParseFile(fset, name, nil, parser.ParseComments)
		require.NoError(t, err)
		files = append(files, file)
	}
	imports := compiledImports(t, fset, files)
	require.NotEmpty(t, doc.Examples(files...))

	for _, file := range files {
		for _, example := range doc.Examples(file) {
			t.Run("Example"+example.Name, func(t *testing.T) {
				code := visibleCode(t, fset, file, example)

				// With a dot import, the type checker finds the names that need the prefix.
				copied, uses, err := typeCheck(fset, imports, ".", code)
				require.NoError(t, err)
				for ident, object := range uses {
					if pkg := object.Pkg(); pkg != nil && pkg.Path() == libraryPath &&
						object.Parent() == pkg.Scope() {
						ident.Name = "memberlist." + ident.Name
					}
				}
				_, _, err = typeCheck(fset, imports, "memberlist", declarations(t, fset, copied.Decls[1:]))
				require.NoError(t, err)
			})
		}
	}
}

// visibleCode returns the declarations that the documentation shows for an example, with the
// imports of its file. That is either the whole file or only the example's function.
func visibleCode(t *testing.T, fset *token.FileSet, file *ast.File, example *doc.Example) string {
	var shown []ast.Decl
	for _, decl := range file.Decls {
		gen, isGen := decl.(*ast.GenDecl)
		fn, isFunc := decl.(*ast.FuncDecl)
		if example.Code == file || isGen && gen.Tok == token.IMPORT || isFunc && example.Code == fn.Body {
			shown = append(shown, decl)
		}
	}
	return declarations(t, fset, shown)
}

// declarations formats decls as source code.
func declarations(t *testing.T, fset *token.FileSet, decls []ast.Decl) string {
	var code bytes.Buffer
	require.NoError(t, format.Node(&code, fset, decls))
	return code.String()
}

// typeCheck checks code in a package of its own, whose first declaration imports the library under
// the given name. Unused imports are allowed, because the documentation does not show imports.
func typeCheck(fset *token.FileSet, imports types.Importer, name, code string) (
	*ast.File, map[*ast.Ident]types.Object, error,
) {
	source := fmt.Sprintf("package app\nimport %s %q\n%s", name, libraryPath, code)
	file, err := parser.ParseFile(fset, "app.go", source, 0)
	if err != nil {
		return nil, nil, err
	}
	var errs []error
	config := types.Config{Importer: imports, Error: func(err error) {
		if text := err.Error(); !strings.Contains(text, "imported") || !strings.Contains(text, "not used") {
			errs = append(errs, err)
		}
	}}
	info := &types.Info{Uses: map[*ast.Ident]types.Object{}}
	_, _ = config.Check("app", fset, []*ast.File{file}, info) // errs has every error
	return file, info.Uses, errors.Join(errs...)
}

// compiledImports returns an importer for the library and for the packages that the files import.
// It reads export data from the build cache, which is much faster than type-checking their source.
func compiledImports(t *testing.T, fset *token.FileSet, files []*ast.File) types.Importer {
	args := []string{"list", "-export", "-f", "{{.ImportPath}}={{.Export}}", libraryPath}
	for _, file := range files {
		for _, spec := range file.Imports {
			args = append(args, strings.Trim(spec.Path.Value, `"`))
		}
	}
	var stderr bytes.Buffer
	list := exec.Command("go", args...)
	list.Stderr = &stderr
	out, err := list.Output()
	require.NoError(t, err, stderr.String())

	exports := map[string]string{}
	for line := range strings.Lines(string(out)) {
		path, export, _ := strings.Cut(strings.TrimSpace(line), "=")
		exports[path] = export
	}
	return importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(exports[path])
	})
}
