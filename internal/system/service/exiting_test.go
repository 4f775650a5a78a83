// SPDX-License-Identifier: Apache-2.0

package service

import (
	"os/exec"
	"strconv"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/testutil/wait"
)

// A service can exit between the search for its port's listeners and their inspection.
func TestExitingListenerIsNotPortConflict(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	command := exec.Command(installFake(t), "worker", strconv.Itoa(testPort))
	s := newTestProcess(t, Spec{Start: command.Args, Port: testPort})
	must.OK(t, command.Start())
	wait.For(t, time.Minute, "the service listens", func() bool { return isListening(testPort) })
	holders, err := listeners(testPort)
	if err != nil || len(holders) != 1 {
		t.Fatalf("listeners: %v, %v", holders, err)
	}

	must.OK(t, command.Process.Kill())
	wait.For(t, time.Minute, "the service is a zombie", holders[0].hasExited)
	if running, err := s.findTopLevelProcesses(holders); err != nil || len(running) > 0 {
		t.Errorf("before it is reaped: %v, %v", running, err)
	}

	_ = command.Wait() // returns an error because the process was killed
	if running, err := s.findTopLevelProcesses(holders); err != nil || len(running) > 0 {
		t.Errorf("after it is reaped: %v, %v", running, err)
	}
}

func TestProcessWithRunningThreadHasNotExited(t *testing.T) {
	testenv.Require(t, testenv.Program("python3"))
	const waitForever = "import threading; threading.Event().wait()"
	const endMainThread = "import ctypes, threading; threading.Thread(target=threading.Event().wait).start(); ctypes.CDLL(None).pthread_exit(None)"
	for script, becomesZombie := range map[string]bool{waitForever: false, endMainThread: true} {
		command := exec.CommandContext(t.Context(), "python3", "-c", script)
		must.OK(t, command.Start())
		t.Cleanup(func() { _ = command.Wait() }) // returns an error because the context has killed the process
		var p process
		wait.For(t, time.Minute, "the main thread's last state", func() bool {
			p = must.Get(readProcess(command.Process.Pid))(t)
			return p.isZombie() == becomesZombie
		})
		if p.hasExited() {
			t.Errorf("%s: the process counts as exited", script)
		}
	}
}
