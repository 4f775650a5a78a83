// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// releasedPackages returns the directory with the packages of a released commit.
func releasedPackages(t *testing.T, tools testnet.Tools, commit string) string {
	t.Helper()
	build := exec.CommandContext(t.Context(), filepath.Join(tools.Module, "test/setup/released-packages.sh"), commit)
	build.Stderr = t.Output()
	return strings.TrimSpace(string(must.Get(build.Output())(t)))
}
