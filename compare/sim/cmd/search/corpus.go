package main

// This file reads a corpus, and reads and writes its ranges.

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/memberlist/memberlist/compare/sim/search"
)

// readCorpus reads a file with one plan per line, in which # starts a comment.
func readCorpus(file string) (tasks []task, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	for i, line := range strings.Split(string(text), "\n") {
		line, _, _ = strings.Cut(line, "#")
		if strings.TrimSpace(line) == "" {
			continue
		}
		name := fmt.Sprintf("%s:%d", file, i+1)
		plan, err := search.Parse(line)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		tasks = append(tasks, task{name: name, plan: plan, seed: plan.Seed(), isFromCorpus: true})
	}
	return tasks, nil
}

// rangeFile returns the name of the file with the ranges of a corpus.
func rangeFile(corpus string) string {
	return strings.TrimSuffix(corpus, filepath.Ext(corpus)) + ".ranges"
}

// readRanges returns the ranges of the plans of a corpus, as far as they have been recorded.
func readRanges(corpus string, tasks []task) (search.RangeBook, error) {
	text, err := os.ReadFile(rangeFile(corpus))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	recorded, err := search.ParseRangeBook(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", rangeFile(corpus), err)
	}
	book := make(search.RangeBook)
	for _, t := range tasks {
		if ranges, isRecorded := recorded[t.plan.String()]; isRecorded {
			book[t.plan.String()] = ranges
		}
	}
	return book, nil
}
