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

// TestNames: programs of other modules compile as they did. A line that the compiler
// names uses what is gone, or is of another type now.
func TestNames(t *testing.T) {
	if said, err := elsewhere(t, "./names"); err != nil {
		t.Errorf("%v\n%s", err, said)
	}
}

// elsewhere compiles packages of the other module, with this one as it stands here.
func elsewhere(t *testing.T, args ...string) (said []byte, err error) {
	t.Helper()
	here := must.Get(filepath.Abs("elsewhere"))(t)
	work := filepath.Join(t.TempDir(), "go.work")
	text := fmt.Sprintf("go %s\n\nuse (\n\t%q\n\t%q\n)\n", strings.TrimPrefix(runtime.Version(), "go"), here, must.Get(filepath.Abs("../.."))(t))
	must.OK(t, os.WriteFile(work, []byte(text), 0o600))
	build := exec.CommandContext(t.Context(), "go", append([]string{"build", "-trimpath", "-buildvcs=false", "-gcflags=-e"}, args...)...)
	build.Dir = here
	build.Env = append(os.Environ(), "GOWORK="+work, "GOFLAGS=", "CGO_ENABLED=0") // as make build has it compiled
	return build.CombinedOutput()
}

// shop has a program of another module install, roll back and uninstall.
func shop(ctx context.Context, t *testing.T, m *machine) {
	program := filepath.Join(t.TempDir(), "shop")
	if said, err := elsewhere(t, "-o", program, "./shop"); err != nil {
		t.Fatalf("%v\n%s", err, said)
	}
	m.powerOff(ctx, t)
	must.OK(t, m.MkdirAll("/etc/shop", 0o755))
	must.Get(m.Must(ctx, "install", "-m", "0755", program, "/usr/local/bin/shop"))(t)
	must.Get(m.Must(ctx, "/usr/local/bin/shop"))(t)
}
