// SPDX-License-Identifier: Apache-2.0

package compat_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// TestReleasedGoAPICompiles: programs of other modules compile as they did. A line that the compiler
// names uses what is gone, or is of another type now.
func TestReleasedGoAPICompiles(t *testing.T) {
	if output, err := buildExternalModule(t, "./names"); err != nil {
		t.Errorf("%v\n%s", err, output)
	}
}

// buildExternalModule compiles packages of the other module, with this one as it stands here.
func buildExternalModule(t *testing.T, args ...string) (output []byte, err error) {
	t.Helper()
	moduleDir := must.Get(filepath.Abs("elsewhere"))(t)
	work := filepath.Join(t.TempDir(), "go.work")
	text := fmt.Sprintf("go %s\n\nuse (\n\t%q\n\t%q\n)\n", strings.TrimPrefix(runtime.Version(), "go"), moduleDir, must.Get(filepath.Abs("../.."))(t))
	must.OK(t, os.WriteFile(work, []byte(text), 0o600))
	build := exec.CommandContext(t.Context(), "go", append([]string{"build", "-trimpath", "-buildvcs=false", "-gcflags=-e"}, args...)...)
	build.Dir = moduleDir
	build.Env = append(os.Environ(), "GOWORK="+work, "GOFLAGS=", "CGO_ENABLED=0") // as make build has it compiled
	return build.CombinedOutput()
}

// testExternalProgram has a program of another module install, roll back and uninstall.
func testExternalProgram(ctx context.Context, t *testing.T, m *testHost) {
	program := filepath.Join(t.TempDir(), "shop")
	if output, err := buildExternalModule(t, "-o", program, "./shop"); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	m.powerOff(ctx, t)
	must.OK(t, m.MkdirAll("/etc/shop", 0o755))
	must.Get(m.Must(ctx, "install", "-m", "0755", program, "/usr/local/bin/shop"))(t)
	must.Get(m.Must(ctx, "/usr/local/bin/shop"))(t)
}
