// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// firstHour runs the one test that types the README's commands, and returns the figures that it writes.
func firstHour(ctx context.Context, b *bench) (map[string]float64, error) {
	path := filepath.Join(b.dir, "firsthour.json")
	cmd := exec.CommandContext(ctx, "go", "test", "-trimpath", "-vet=off", "-count=1", "-tags=long", "-run=^TestFirstHour$", "./test/quickstart")
	cmd.Dir = b.tools.Module
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "OMEN_FIGURES="+path)
	if said, err := cmd.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%w\n%s", err, said)
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	figures := map[string]float64{}
	return figures, json.Unmarshal(text, &figures)
}
