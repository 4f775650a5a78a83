// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"

	"funlab.casa/omen/bench/load"
	"funlab.casa/omen/internal/testutil/releases"
)

// The release that check-ins are compared with, and the version that its plugin is built with.
const (
	releasedCommit  = releases.Preview1
	releasedVersion = "v0.3.0-dev.0"
)

// buildWorkersScript builds the released plugin and both workers in the directory $1.
const buildWorkersScript = `export CGO_ENABLED=0 GOFLAGS='-trimpath -buildvcs=false'
git archive --output "$1/source.tar" ` + releasedCommit + `
mkdir "$1/source"
tar -xf "$1/source.tar" -C "$1/source"
cp -r bench/steady/worker bench/steady/worker.go "$1/source/bench/steady"
go -C bench build -o "$1/worker" ./steady/worker
go -C "$1/source/bench" build -o "$1/released-worker" ./steady/worker
go -C "$1/source" build -ldflags '-s -w -X funlab.casa/omen/plugin.Version=` + releasedVersion + `' -o "$1/released-plugin" ./cmd/openbao-plugin-auth-tpm`

// measureCheckIns compares the server's CPU time per check-in with that of releasedCommit.
func measureCheckIns(ctx context.Context, b *bench) (metrics map[string]float64, err error) {
	build := exec.CommandContext(ctx, "sh", "-ec", buildWorkersScript, "sh", b.buildDir)
	build.Dir = b.tools.Module
	if output, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("build commit %s, which needs a full clone: %w\n%s", releasedCommit, err, output)
	}
	released, err := b.startWorker(ctx, "released-worker", filepath.Join(b.buildDir, "released-plugin"), releasedVersion)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, released.stop()) }()
	current, err := b.startWorker(ctx, "worker", b.tpmPluginPath(), b.version)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, current.stop()) }()

	metrics = map[string]float64{}
	for suffix, withSecrets := range map[string]bool{"": false, "_secrets": true} {
		costs, err := alternate(withSecrets, released, current)
		if err != nil {
			return nil, err
		}
		metrics["check_in_over_released"+suffix] = load.MedianRatio(costs[released], costs[current])
		b.notef("check_in_over_released%s: %s", suffix, load.DescribeRatio(costs[released], costs[current]))
		metrics["check_in_ms"+suffix] = 1000 * load.Median(costs[current])
	}
	return metrics, nil
}

// alternate measures the workers in turn. It discards the first round, which fills the caches.
func alternate(withSecrets bool, workers ...*worker) (map[*worker][]float64, error) {
	const rounds = 62
	costs := map[*worker][]float64{}
	for round := range rounds {
		for _, w := range workers {
			if err := json.NewEncoder(w.requests).Encode(withSecrets); err != nil {
				return nil, err
			}
			var seconds float64
			if err := w.responses.Decode(&seconds); err != nil {
				return nil, err
			}
			if round > 0 {
				costs[w] = append(costs[w], seconds)
			}
		}
	}
	return costs, nil
}

// A worker is a process of the command in steady/worker.
type worker struct {
	cmd       *exec.Cmd
	requests  io.WriteCloser
	responses *json.Decoder
}

func (b *bench) startWorker(ctx context.Context, name, plugin, version string) (*worker, error) {
	cmd := exec.CommandContext(ctx, filepath.Join(b.buildDir, name), "-plugin", plugin, "-version", version, "-dir", b.dataDir)
	cmd.Stderr = os.Stderr
	requests, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	responses, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	cmd.Cancel = requests.Close // lets the worker stop its server
	return &worker{cmd, requests, json.NewDecoder(responses)}, cmd.Start()
}

func (w *worker) stop() error {
	_ = w.requests.Close() // fails only if it is already closed
	return w.cmd.Wait()
}
