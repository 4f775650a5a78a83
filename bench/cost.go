// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"

	"funlab.casa/omen/bench/steady"
	"funlab.casa/omen/internal/testutil/releases"
)

// uncachedListCommit is the release that the host list is compared with.
const uncachedListCommit = releases.Preview2

// buildUncachedPluginScript builds that release's plugin in the new directory $1, as version $2.
const buildUncachedPluginScript = `export CGO_ENABLED=0 GOFLAGS='-trimpath -buildvcs=false'
mkdir "$1"
git archive --output "$1/source.tar" ` + uncachedListCommit + `
tar -xf "$1/source.tar" -C "$1"
go -C "$1" build -ldflags "-s -w -X funlab.casa/omen/plugin.Version=$2" -o released-plugin ./cmd/openbao-plugin-auth-tpm`

func measureCost(ctx context.Context, b *bench) (map[string]float64, error) {
	dir := filepath.Join(b.buildDir, uncachedListCommit)
	build := exec.CommandContext(ctx, "sh", "-ec", buildUncachedPluginScript, "sh", dir, b.version)
	build.Dir = b.tools.Module
	if output, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("build commit %s, which needs a full clone: %w\n%s", uncachedListCommit, err, output)
	}
	return steady.MeasureCost(ctx, steady.Options{
		Plugin: b.tpmPluginPath(), Omen: filepath.Join(b.tools.Bin, "omen"), Version: b.version, DataDir: b.dataDir, Logf: b.notef,
		Hosts: b.fullOrShort(1000, 100),
	}, filepath.Join(dir, "released-plugin"))
}
