// SPDX-License-Identifier: Apache-2.0

package service

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

func TestUnreadableRunRecordIsAnError(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	root := t.TempDir()
	marker := filepath.Join(root, "started")
	reload := Reload{Command: []string{"/usr/bin/touch", marker}}
	f := reload.runFile(root)
	must.OK(t, os.MkdirAll(filepath.Dir(f.recordPath()), 0o711))
	must.OK(t, f.write(runRecord{Ended: true, Failure: "exit status 1"}))
	nstest.FailReads(t, f.recordPath())
	for name, err := range map[string]error{
		"Await":   reload.Await(t.Context(), root, time.Second),
		"Outcome": reload.Outcome(t.Context(), root),
		"run":     reload.run(t.Context(), root),
	} {
		if !errors.Is(err, syscall.EIO) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := os.Stat(marker); err == nil {
		t.Error("the command was started again")
	}
}

func TestUnreadableProcessCountsAsAlive(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	command := exec.CommandContext(t.Context(), "sleep", "100")
	must.OK(t, command.Start())
	t.Cleanup(func() { _ = command.Wait() }) // canceling t.Context() has already killed the process
	p, err := readProcess(command.Process.Pid)
	must.OK(t, err)
	nstest.FailReads(t, fmt.Sprintf("/proc/%d/stat", p.pid))
	if p.hasExited() || !(processID{PID: p.pid, Start: p.startTicks}).alive() {
		t.Error("the process counts as ended")
	}
	if _, err := allProcesses(); !errors.Is(err, syscall.EIO) {
		t.Errorf("allProcesses: %v", err)
	}
}

func TestUnreadableSocketTableIsAnError(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	nstest.Mount(t, "proc", "/proc", "proc", 0, "subset=pid") // same as ProcSubset=pid
	if _, err := listeners(testPort); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v", err)
	}
}
