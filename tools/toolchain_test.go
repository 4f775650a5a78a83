// SPDX-License-Identifier: Apache-2.0

package tools_test

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// Fedora's Go has GOTOOLCHAIN=local in its settings, and then ignores the patched Go that go.mod names.
// Only the environment overrides those settings.
func TestShippedProgramsUseToolchainOfGoMod(t *testing.T) {
	withoutToolchain := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "GOTOOLCHAIN=") })
	for _, target := range []string{"packages", "release"} {
		for variable, want := range map[string]string{"UNRELATED=1": "auto", "GOTOOLCHAIN=go1.99.1": "go1.99.1"} {
			command := exec.CommandContext(t.Context(), "make", "--silent", "--no-print-directory", "-C", "..", target, "VERSION=v1.2.3", "GO=printenv GOTOOLCHAIN; :")
			command.Env = slices.Concat(withoutToolchain, []string{variable})
			output, err := command.Output()
			if got := strings.TrimSpace(string(output)); err != nil || got != want {
				t.Errorf("make %s with %s: got GOTOOLCHAIN=%s and the error %v", target, variable, got, err)
			}
		}
	}
}
