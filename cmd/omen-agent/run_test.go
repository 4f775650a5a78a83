// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// The unit's ExecReload= must signal the given process and no other.
func TestReloadSignalsOnlyGivenProcess(t *testing.T) {
	hangups := make(chan os.Signal, 1)
	// Install a SIGHUP handler. Without it, the child process would inherit an ignored SIGHUP when
	// the tests run under nohup.
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
	process := exec.CommandContext(t.Context(), "sleep", "60")
	must.OK(t, process.Start())
	for _, pid := range []string{"0", "1", "-1", "x", ""} {
		if code := run(t.Context(), []string{"reload", "--", pid}, io.Discard, io.Discard); code != 2 {
			t.Errorf("process %q: exit code %d", pid, code)
		}
	}
	if code := run(t.Context(), []string{"reload", strconv.Itoa(process.Process.Pid)}, io.Discard, io.Discard); code != 0 {
		t.Errorf("exit code %d", code)
	}
	_ = process.Wait()
	if status := process.ProcessState.Sys().(syscall.WaitStatus); status.Signal() != syscall.SIGHUP {
		t.Errorf("it ended with %v", status)
	}
}
