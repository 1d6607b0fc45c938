// Package lint checks the architecture of the library and the tool, and the consistency of the
// documents.
package lint

// This file parses and type-checks the sources for the other files.

import (
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"strings"
	"sync"
)

const rootDir = "../.."

// repo is the repository. All file names in this package are relative to it.
var repo = os.DirFS(rootDir)

var fset = token.NewFileSet()

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func parse(name, text string) *ast.File {
	return must(parser.ParseFile(fset, name, text, parser.ParseComments|parser.SkipObjectResolution))
}

// fileOf returns the name of the file that contains pos.
func fileOf(pos token.Pos) string { return fset.Position(pos).Filename }

func readFile(name string) string { return string(must(fs.ReadFile(repo, name))) }

func glob(pattern string) []string { return must(fs.Glob(repo, pattern)) }

func exists(name string) bool {
	_, err := fs.Stat(repo, name)
	return err == nil
}

// allFiles returns every Go file of the repository by its path, including those of other modules.
var allFiles = sync.OnceValue(func() map[string]*ast.File {
	files := make(map[string]*ast.File)
	return must(files, fs.WalkDir(repo, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && name != "." && strings.HasPrefix(entry.Name(), "."):
			return fs.SkipDir
		case strings.HasSuffix(name, ".go"):
			files[name] = parse(name, readFile(name))
		}
		return nil
	}))
})

// checkedPackage is a type-checked package.
type checkedPackage struct {
	*types.Package
	types.Info
	files []*ast.File
}

// rootPackage returns the root package without its tests, as it is built for this platform.
var rootPackage = sync.OnceValue(func() *checkedPackage {
	var files []*ast.File
	for _, name := range must(build.ImportDir(rootDir, 0)).GoFiles {
		files = append(files, allFiles()[name])
	}
	return typeCheck(files...)
})

// exportFiles maps the import paths of the packages and their dependencies to their compiled forms
// in the build cache. Reading those is much faster than type-checking their source.
func exportFiles(packages ...string) map[string]string {
	args := []string{"list", "-export", "-deps", "-f", "{{.ImportPath}}={{.Export}}"}
	list := exec.Command("go", append(args, packages...)...)
	list.Stderr = os.Stderr
	files := make(map[string]string)
	for line := range strings.Lines(string(must(list.Output()))) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), "=")
		files[path] = file
	}
	return files
}

var rootExportFiles = sync.OnceValue(func() map[string]string { return exportFiles(rootDir) })

// newImporter returns an importer for a result of exportFiles.
func newImporter(files map[string]string) types.Importer {
	return importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) { return os.Open(files[path]) })
}

// typeCheck checks a package that imports only dependencies of the root package.
func typeCheck(files ...*ast.File) *checkedPackage {
	p := &checkedPackage{files: files, Info: types.Info{
		Types: make(map[ast.Expr]types.TypeAndValue),
		Defs:  make(map[*ast.Ident]types.Object),
		Uses:  make(map[*ast.Ident]types.Object),
	}}
	config := types.Config{Importer: newImporter(rootExportFiles())}
	p.Package = must(config.Check("p", fset, files, &p.Info))
	return p
}

// declarations returns the top-level declarations of all files.
func (p *checkedPackage) declarations() (all []ast.Decl) {
	for _, file := range p.files {
		all = append(all, file.Decls...)
	}
	return all
}

// references calls visit for each identifier in node that refers to an object, with that object.
// An instance of a generic function or method stands for the generic one.
func (p *checkedPackage) references(node ast.Node, visit func(*ast.Ident, types.Object)) {
	for n := range ast.Preorder(node) {
		id, _ := n.(*ast.Ident)
		switch object := p.Uses[id].(type) {
		case nil:
		case *types.Func:
			visit(id, object.Origin())
		default:
			visit(id, object)
		}
	}
}

// declarationName returns "F", "T.method", or the first name that a declaration declares.
func declarationName(decl ast.Decl) string {
	if f, ok := decl.(*ast.FuncDecl); ok && f.Recv != nil {
		receiver := strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*")
		receiver, _, _ = strings.Cut(receiver, "[")
		return receiver + "." + f.Name.Name
	}
	for n := range ast.Preorder(decl) {
		if id, ok := n.(*ast.Ident); ok {
			return id.Name
		}
	}
	return ""
}
