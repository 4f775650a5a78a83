// SPDX-License-Identifier: Apache-2.0

package tools_test

import (
	"os/exec"
	"strings"
	"testing"
)

// Without its own rule, "make install" succeeds because the directory install/ exists.
func TestMakeInstallFailsAndNamesPackages(t *testing.T) {
	output, err := exec.CommandContext(t.Context(), "make", "-C", "..", "install", "VERSION=v1.2.3").CombinedOutput()
	if err == nil || !strings.Contains(string(output), "make packages") {
		t.Errorf("got error %v, want a failure that names make packages:\n%s", err, output)
	}
}
