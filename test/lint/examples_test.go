package lint

// This file checks that the examples in the API documentation can be copied into an application.

import (
	"bytes"
	"errors"
	"fmt"
	"go/ast"
	"go/doc"
	"go/format"
	"go/parser"
	"go/token"
	"go/types"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const libraryPath = "github.com/memberlist/memberlist"

// The examples are in package memberlist, so the compiler lets them use unexported names and test
// helpers. A reader sees neither, only the code that go/doc extracts.
func TestExamplesCompileOutsidePackage(t *testing.T) {
	var files []*ast.File
	packages := []string{libraryPath}
	for _, name := range glob("example*_test.go") {
		// go/doc needs the object resolution that parse skips.
		file := must(parser.ParseFile(fset, name, readFile(name), parser.ParseComments))
		files = append(files, file)
		for _, spec := range file.Imports {
			packages = append(packages, strings.Trim(spec.Path.Value, `"`))
		}
	}
	imports := newImporter(exportFiles(packages...))
	require.NotEmpty(t, doc.Examples(files...))

	for _, file := range files {
		for _, example := range doc.Examples(file) {
			t.Run("Example"+example.Name, func(t *testing.T) {
				code := visibleCode(t, file, example)

				// With a dot import, the type checker finds the names that need the prefix.
				copied, uses, err := typeCheckCopy(imports, ".", code)
				require.NoError(t, err)
				for ident, object := range uses {
					if pkg := object.Pkg(); pkg != nil && pkg.Path() == libraryPath &&
						object.Parent() == pkg.Scope() {
						ident.Name = "memberlist." + ident.Name
					}
				}
				_, _, err = typeCheckCopy(imports, "memberlist", formatDeclarations(t, copied.Decls[1:]))
				require.NoError(t, err)
			})
		}
	}
}

// visibleCode returns the declarations that the documentation shows for an example, with the
// imports of its file. That is either the whole file or only the example's function.
func visibleCode(t *testing.T, file *ast.File, example *doc.Example) string {
	var shown []ast.Decl
	for _, decl := range file.Decls {
		gen, isGen := decl.(*ast.GenDecl)
		fn, isFunc := decl.(*ast.FuncDecl)
		if example.Code == file || isGen && gen.Tok == token.IMPORT || isFunc && example.Code == fn.Body {
			shown = append(shown, decl)
		}
	}
	return formatDeclarations(t, shown)
}

// formatDeclarations formats decls as source code.
func formatDeclarations(t *testing.T, decls []ast.Decl) string {
	var code bytes.Buffer
	require.NoError(t, format.Node(&code, fset, decls))
	return code.String()
}

// typeCheckCopy checks code in a package of its own, whose first declaration imports the library
// under the given name. Unused imports are allowed, because the documentation does not show imports.
func typeCheckCopy(imports types.Importer, name, code string) (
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
