// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
)

// runGoBenchmark runs a benchmark of one of Omen's packages with the given b.N, and returns its output.
func (b *bench) runGoBenchmark(ctx context.Context, dir, name string, size int) ([]byte, error) {
	cmd := exec.CommandContext(ctx, "go", "test", "-trimpath", "-vet=off", "-timeout=30m", "-run=^$",
		"-bench=^Benchmark"+name+"$", fmt.Sprintf("-benchtime=%dx", size), dir)
	cmd.Dir = b.tools.Module
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	output, err := cmd.CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("%w\n%s", err, output)
	}
	return output, nil
}

// parseGoBenchmark returns the values that Go benchmarks have reported, with the metrics' names as their units.
func parseGoBenchmark(output []byte, wanted []namedMetric) (map[string]float64, error) {
	metrics := map[string]float64{}
	for _, m := range wanted {
		match := regexp.MustCompile(`([0-9.]+) ` + m.name + `\b`).FindSubmatch(output)
		if match == nil {
			return nil, fmt.Errorf("no %s in:\n%s", m.name, output)
		}
		value, err := strconv.ParseFloat(string(match[1]), 64)
		if err != nil {
			return nil, err
		}
		metrics[m.name] = value
	}
	return metrics, nil
}
