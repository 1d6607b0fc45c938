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

func (c *command) version(_ context.Context, args []string) (int, error) {
	if _, err := c.parse(args, 0, 0); err != nil {
		return 0, err
	}
	info, _ := debug.ReadBuildInfo()
	version, revision := "unknown", ""
	if info != nil {
		version = info.Main.Version
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				revision = s.Value
			}
		}
	}
	if c.json {
		return exitOK, text.WriteJSONLine(c.out, map[string]any{"version": text.JSONVersion, "program": version, "revision": revision, "go": runtime.Version()})
	}
	_, err := fmt.Fprintln(c.out, strings.Join(strings.Fields("memberlist "+version+" "+revision+" "+runtime.Version()), " "))
	return exitOK, err
}
