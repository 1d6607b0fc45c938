// Command page generates docs/reference/measurements.md from the files in compare/results, and
// updates the figures that README.md repeats from that page and from compare/applications.md. It
// also writes the table for busy CPUs in docs/reference/costs.md. Run it in the compare directory
// after a measurement.
//
// The page shows selected rows (sections.go), and every recorded row in which this library is worse
// than its reference (worse.go and worse_labels.go). The command must therefore understand all
// results: a file, table or column that files.go does not describe is an error, and so is a value
// that it cannot compare.
package main

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
)

func main() {
	log.SetFlags(0)
	pages, err := generate("..")
	if err != nil {
		log.Fatal(err)
	}
	for path, text := range pages {
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			log.Fatal(err)
		}
	}
}

// generate returns the text of the page, the README and costs.md by their paths, for the repository
// in the directory root.
func generate(root string) (map[string]string, error) {
	results, err := readResults(os.DirFS(filepath.Join(root, "compare", "results")), fileSpecs)
	if err != nil {
		return nil, err
	}
	page, err := renderPage(results, sections)
	if err != nil {
		return nil, err
	}
	readmePath := filepath.Join(root, "README.md")
	oldReadme, err := os.ReadFile(readmePath)
	if err != nil {
		return nil, err
	}
	applications, err := os.ReadFile(filepath.Join(root, "compare", "applications.md"))
	if err != nil {
		return nil, err
	}
	readme, err := updateReadme(string(oldReadme), page, string(applications))
	if err != nil {
		return nil, fmt.Errorf("README.md: %w", err)
	}
	costsPath := filepath.Join(root, "docs", "reference", "costs.md")
	oldCosts, err := os.ReadFile(costsPath)
	if err != nil {
		return nil, err
	}
	costs, err := updateCosts(string(oldCosts), results)
	if err != nil {
		return nil, fmt.Errorf("costs.md: %w", err)
	}
	return map[string]string{
		filepath.Join(root, "docs", "reference", "measurements.md"): page,
		readmePath: readme,
		costsPath:  costs,
	}, nil
}
