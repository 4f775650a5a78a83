// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/outputtest"
	"funlab.casa/omen/internal/util/output"
)

func TestFullDiskIsAnError(t *testing.T) {
	for _, line := range []string{"--help", "help renew", "version", "version --json", "completion bash", "profiles", "profiles nginx"} {
		var stderr strings.Builder
		code := run(t.Context(), strings.Fields(line), outputtest.FullDisk(t), &stderr)
		if code != exitOther || strings.Count(stderr.String(), "no space left on device") != 1 {
			t.Errorf("omen-agent %s: exit code %d, %q", line, code, stderr.String())
		}
	}
}

func TestFullDiskDoesNotHideTheCommandsFailure(t *testing.T) {
	args := []string{"doctor", "--check", "configuration", "--config", t.TempDir() + "/agent.toml"}
	var stderr strings.Builder
	code := run(t.Context(), args, outputtest.FullDisk(t), &stderr)
	if code != exitUsage || strings.Count(stderr.String(), "omen-agent: error:") != 2 || !strings.Contains(stderr.String(), "no space left on device") {
		t.Errorf("exit code %d, %q", code, stderr.String())
	}
}

func TestClosedPipeDoesNotKillOmenAgent(t *testing.T) {
	cmd := outputtest.Main(t, main, "version")
	var stderr strings.Builder
	cmd.Stdout, cmd.Stderr = outputtest.ClosedPipe(t), &stderr
	err := cmd.Run()
	if cmd.ProcessState.ExitCode() != output.ExitClosedPipe || stderr.Len() > 0 {
		t.Errorf("%v, %q", err, stderr.String())
	}
}
