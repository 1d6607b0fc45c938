package main

// This file implements the version command.

import (
	"context"
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// versionOutput is the JSON output of version.
type versionOutput struct {
	Go       string `json:"go"`
	Program  string `json:"program"`
	Revision string `json:"revision"`
	Version  int    `json:"version"`
}

func (c *command) version(_ context.Context, args []string) (int, error) {
	if _, err := c.parse(args, 0, 0); err != nil {
		return 0, err
	}
	info, _ := debug.ReadBuildInfo()
	version := "unknown"
	revision := ""
	if info != nil {
		version = info.Main.Version
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				revision = s.Value
			}
		}
	}
	if c.json {
		return exitOK, text.WriteJSONLine(c.out, versionOutput{
			Go: runtime.Version(), Program: version, Revision: revision, Version: text.JSONVersion,
		})
	}
	words := strings.Fields("memberlist " + version + " " + revision + " " + runtime.Version())
	_, err := fmt.Fprintln(c.out, strings.Join(words, " "))
	return exitOK, err
}
