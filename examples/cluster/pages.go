package main

// This file serves the nodes' status pages, and an index of them.

import (
	"fmt"
	"html/template"
	"net/http"
	"strings"
)

var indexPage = template.Must(template.New("").Parse(`<!DOCTYPE html>
<html lang="en">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="refresh" content="2">
<title>Demo cluster</title>
<style>
:root { color-scheme: light dark }
body { font: 15px/1.5 system-ui, sans-serif; max-width: 50rem; margin: 2rem auto; padding: 0 1rem }
table { width: 100%; border-collapse: collapse }
th, td { padding: .5rem 1rem .5rem 0; border-bottom: 1px solid #8884; text-align: left; vertical-align: top }
a { white-space: nowrap }
</style>
<h1>Demo cluster</h1>
<p>The nodes join, node-1 broadcasts a message, node-3 crashes, node-4 leaves, and node-3 restarts.
Select a node to open its status page.
<table>
<tr><th>Node<th>Address<th>Its view of the cluster
{{range .}}<tr><td><a href="/{{.Name}}/">{{.Name}}</a><td>{{.Address}}<td>{{.View}}
{{end}}</table>
`))

// indexRow describes one node in the index.
type indexRow struct{ Name, Address, View string }

// page serves the status page of the node that the path names, or else the index.
func (d *demo) page(w http.ResponseWriter, r *http.Request) {
	if n, ok := d.pages.Load(strings.Trim(r.URL.Path, "/")); ok {
		n.(*node).status.ServeHTTP(w, r)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	_ = indexPage.Execute(w, d.indexRows()) // fails only if the client has gone
}

// indexRows describes the nodes that have started, which they do in the order of their numbers.
func (d *demo) indexRows() (rows []indexRow) {
	for i := 1; ; i++ {
		name := fmt.Sprint("node-", i)
		stored, ok := d.pages.Load(name)
		if !ok {
			return rows
		}
		n := stored.(*node)
		row := indexRow{Name: name, Address: n.LocalNode().Address(), View: "none, because it has stopped"}
		if !n.isStopped.Load() {
			row.View = n.view()
		}
		rows = append(rows, row)
	}
}
