package snippets

// This file finds the snippets of a page, and pastes them into a program as the page directs.

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"regexp"
	"strconv"
	"strings"
)

// A snippet is a Go code block of a page.
type snippet struct {
	heading string // the heading of its section
	intro   string // the paragraph before the block
	code    string
}

var (
	headingOrBlock = regexp.MustCompile("(?ms)^#+ ([^\n]+)$|^```(\\w*)\n(.*?)^```$")
	importDecl     = regexp.MustCompile(`(?m)^import (?:"[^"]+"|\([^)]*\))\n`)
	importPath     = regexp.MustCompile(`"[^"]+"`)

	// placeComment matches a comment that says where the following lines go.
	placeComment = regexp.MustCompile(`(?m)^// .*:\n`)
)

// findSnippets returns the snippets of a Markdown page in order.
func findSnippets(page string) (snippets []snippet) {
	var current snippet
	for _, index := range headingOrBlock.FindAllStringIndex(page, -1) {
		match := headingOrBlock.FindStringSubmatch(page[index[0]:index[1]])
		switch {
		case match[1] != "":
			current = snippet{heading: match[1]}
		case match[2] == "go":
			paragraphs := strings.Split(strings.TrimSpace(page[:index[0]]), "\n\n")
			current.intro = paragraphs[len(paragraphs)-1]
			current.code = match[3]
			snippets = append(snippets, current)
		}
	}
	return snippets
}

// A span is a range of bytes in a program.
type span struct{ start, end int }

func (s span) before() span { return span{s.start, s.start} }
func (s span) after() span  { return span{s.end, s.end} }

// A program is the source code of a main package. Its methods panic if it cannot be parsed or lacks
// what they look for.
type program string

// places maps the phrases with which a guide says where code goes to the span that the code
// replaces. A phrase is matched against the result of plainText.
var places = map[string]func(program) span{
	"before the call to create":          func(p program) span { return p.statement("memberlist.Create(").before() },
	"before the loop over members":       func(p program) span { return p.statement("list.Members()").before() },
	"after the loop over members":        func(p program) span { return p.statement("list.Members()").after() },
	"replace the last statement of main": program.lastStatement,
	"at the end of main":                 func(p program) span { return p.lastStatement().after() },
	"after main":                         func(p program) span { return span{len(p), len(p)} },
}

// deletions maps the phrases with which a guide tells the reader to delete code to their effect.
var deletions = map[string]func(program) program{
	"delete the call to join": func(p program) program {
		return p.replace(p.statement("list.Join("), "")
	},
	"delete the deferred call to close": func(p program) program {
		return p.replace(p.statement("defer list.Close()"), "")
	},
	"delete the events type, its methods and the line that sets config.events": func(p program) program {
		p = p.replace(p.statement("config.Events ="), "")
		declarations := regexp.MustCompile(`(?m)^(type events |func \(events\) ).*$`)
		return program(declarations.ReplaceAllString(string(p), ""))
	},
}

// plainText returns text in lower case, on one line and without the backquotes of Markdown.
func plainText(text string) string {
	return strings.Join(strings.Fields(strings.ToLower(strings.ReplaceAll(text, "`", ""))), " ")
}

// paste returns the program after a reader has followed the snippet. The snippet's introduction
// says what to delete and where the code goes, until a comment in the code names another place.
func (p program) paste(s snippet) (program, error) {
	for phrase, apply := range deletions {
		if strings.Contains(plainText(s.intro), phrase) {
			p = apply(p)
		}
	}
	for _, path := range importPath.FindAllString(strings.Join(importDecl.FindAllString(s.code, -1), ""), -1) {
		p = p.addImport(path)
	}
	code := importDecl.ReplaceAllString(s.code, "")
	directions := append([]string{s.intro}, placeComment.FindAllString(code, -1)...)
	for i, part := range placeComment.Split(code, -1) {
		if strings.TrimSpace(part) == "" {
			continue
		}
		place, err := p.place(directions[i])
		if err != nil {
			return "", fmt.Errorf("section %q: %w", s.heading, err)
		}
		p = p.replace(place, "\n"+part)
	}
	return p, nil
}

// place returns the one place that a direction names.
func (p program) place(direction string) (span, error) {
	var named []span
	for phrase, find := range places {
		if strings.Contains(plainText(direction), phrase) {
			named = append(named, find(p))
		}
	}
	if len(named) != 1 {
		return span{}, fmt.Errorf("%q names %d places for the code; use exactly one phrase from the table places",
			direction, len(named))
	}
	return named[0], nil
}

// addImport adds a quoted import path, unless the program has it.
func (p program) addImport(path string) program {
	file := p.parse()
	for _, spec := range file.Imports {
		if spec.Path.Value == path {
			return p
		}
	}
	return p.replace(spanOf(file.Imports[0]).before(), path+"\n")
}

func (p program) replace(s span, code string) program { return p[:s.start] + program(code) + p[s.end:] }

// statement returns the first statement of main that contains text.
func (p program) statement(text string) span {
	for _, statement := range p.mainStatements() {
		if s := spanOf(statement); strings.Contains(string(p[s.start:s.end]), text) {
			return s
		}
	}
	panic("main does not contain " + strconv.Quote(text) + ":\n" + string(p))
}

func (p program) lastStatement() span {
	statements := p.mainStatements()
	return spanOf(statements[len(statements)-1])
}

func (p program) mainStatements() []ast.Stmt {
	for _, decl := range p.parse().Decls {
		if function, ok := decl.(*ast.FuncDecl); ok && function.Name.Name == "main" {
			return function.Body.List
		}
	}
	panic("the program does not have a function main:\n" + string(p))
}

func (p program) parse() *ast.File {
	file, err := parser.ParseFile(token.NewFileSet(), "main.go", string(p), parser.SkipObjectResolution)
	if err != nil {
		panic(err.Error() + ":\n" + string(p))
	}
	return file
}

// spanOf returns the span of a node from parse, whose positions begin at 1.
func spanOf(node ast.Node) span { return span{int(node.Pos()) - 1, int(node.End()) - 1} }
