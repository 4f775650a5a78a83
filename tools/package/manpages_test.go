// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"path/filepath"
	"testing"
)

// TestDocsConvertToManPages finds Markdown that cannot be converted without building any package.
func TestDocsConvertToManPages(t *testing.T) {
	b := builder{Version: testVersion, Date: testDate, SourceDir: repoRoot}
	for name, render := range map[string]func() ([]byte, error){
		"agent.toml.5": b.agentConfigManPage, "fleet.toml.5": b.fleetConfigManPage, "omen-agent.7": b.troubleshootingManPage,
		"omen-setup.1": b.setupManPage,
	} {
		t.Run(name, func(t *testing.T) {
			page, err := render()
			check(t, err)
			file := filepath.Join(t.TempDir(), name)
			check(t, os.WriteFile(file, page, 0o600))
			if out := mustRun(t, "mandoc", "-T", "lint", "-W", "warning", file); out != "" {
				t.Errorf("%s", out)
			}
		})
	}
}
