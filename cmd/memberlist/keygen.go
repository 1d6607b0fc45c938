package main

// This file implements the keygen command.

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/text"
)

// keygenOutput is the JSON output of keygen.
type keygenOutput struct {
	Key     string `json:"key"`
	Version int    `json:"version"`
}

func (c *command) keygen(_ context.Context, args []string) (int, error) {
	size := c.flags.Int("size", 32, "key length in `bytes`: 16, 24 or 32")
	if _, err := c.parse(args, 0, 0); err != nil {
		return 0, err
	}
	if *size < 0 || *size > 32 {
		*size = 0
	}
	key := make([]byte, *size)
	if err := memberlist.ValidateKey(key); err != nil {
		return 0, err
	}
	if _, err := rand.Read(key); err != nil {
		return 0, err
	}
	encoded := base64.StdEncoding.EncodeToString(key)
	if c.json {
		return exitOK, text.WriteJSONLine(c.out, keygenOutput{Key: encoded, Version: text.JSONVersion})
	}
	_, err := fmt.Fprintln(c.out, encoded)
	return exitOK, err
}
