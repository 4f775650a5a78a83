// SPDX-License-Identifier: Apache-2.0

package service

import (
	"strings"
	"testing"
)

// The tests that run commands under a real systemd are in test/systemd.

func TestExitError(t *testing.T) {
	for want, properties := range map[string]map[string]any{
		"exit status 3":              {"Result": "exit-code", "ExecMainStatus": int32(3)},
		"signal: segmentation fault": {"Result": "core-dump", "ExecMainStatus": int32(11)},
		"signal: killed":             {"Result": "signal", "ExecMainStatus": int32(9)},
		"systemd: oom-kill":          {"Result": "oom-kill"},
		"systemd: resources":         {"Result": "resources", "ExecMainStatus": int32(0)},
	} {
		if got := exitError(properties).Error(); got != want {
			t.Errorf("%q, not %q", got, want)
		}
	}
}

func TestEscapeVariables(t *testing.T) {
	command := []string{"/bin/$x", "$HOME", "${HOME}", "$$", "%n"}
	if got := strings.Join(escapeVariables(command), " "); got != "/bin/$$x $$HOME $${HOME} $$$$ %n" {
		t.Errorf("got %s", got)
	}
}
