// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/host/unitgen"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// omen-agent acts as a systemd generator when it is invoked as omen-agent-generator. The generator
// must never fail, and must write nothing if there is no configuration.
func TestGeneratorWritesNothingWithoutConfig(t *testing.T) {
	testenv.Slow(t)
	if _, err := os.Stat(config.DefaultPath); err == nil {
		t.Fatalf("this machine has an agent: %s", config.DefaultPath)
	}
	dir := t.TempDir()
	program := filepath.Join(dir, "omen-agent")
	link := filepath.Join(dir, unitgen.GeneratorName)
	if out, err := exec.Command("go", "build", "-o", program, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	must.OK(t, os.Symlink(program, link))
	outputDir := filepath.Join(dir, "normal")
	for _, args := range [][]string{{outputDir, outputDir, outputDir}, {"run"}, {}, {"--help", "x"}} {
		out, err := exec.Command(link, args...).Output()
		if err != nil || len(out) > 0 {
			t.Errorf("%v: %v\n%s", args, err, out)
		}
	}
	if _, err := os.Stat(outputDir); !os.IsNotExist(err) {
		t.Errorf("something was written: %v", err)
	}
}
