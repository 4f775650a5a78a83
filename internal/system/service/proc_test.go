// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

func TestReusedPIDIsNotSignaled(t *testing.T) {
	for _, reused := range []bool{false, true} {
		p := must.Get(readProcess(os.Getpid()))(t)
		if reused {
			p.startTicks++
		}
		// Signal 0 has no effect on the process.
		if err := p.signal(0); errors.Is(err, ErrNotRunning) != reused {
			t.Errorf("reused: %t: %v", reused, err)
		}
		if p.hasExited() != reused || p.isExitingNow() != reused {
			t.Errorf("reused: %t: wrong state", reused)
		}
	}
}

func TestAgentIsNeverPartOfService(t *testing.T) {
	self := must.Get(readProcess(os.Getpid()))(t)
	spec := Spec{Root: t.TempDir(), PIDFile: "pid", Program: filepath.Base(os.Args[0])}
	must.OK(t, writePIDFile(spec.Root+"/pid", self.pid))
	if _, ok := spec.fromPIDFile(); ok {
		t.Error("accepted from a PID file")
	}
	if _, ok := topAncestor(self, spec.Program); ok {
		t.Error("accepted as a listener")
	}
	tree := processTree{}
	must.OK(t, tree.collect([]process{{pid: self.parent}}))
	if _, ok := tree[self.pid]; ok {
		t.Error("accepted as a child of the service")
	}
	if !isProtected(process{pid: 1}) {
		t.Error("init is not protected")
	}
}

func TestReloadRunsUntilCommandAndParentHaveExited(t *testing.T) {
	alive := processIDOf(os.Getpid())
	gone := processID{PID: alive.PID, Start: alive.Start + 1}
	for name, tc := range map[string]struct {
		run  runRecord
		want bool
	}{
		"both gone":       {runRecord{Process: gone, Parent: gone}, true},
		"command alive":   {runRecord{Process: alive, Parent: gone}, false},
		"parent alive":    {runRecord{Process: gone, Parent: alive}, false},
		"result recorded": {runRecord{Process: gone, Parent: alive, Ended: true}, true},
	} {
		if ended := must.Get(tc.run.state(t.Context()))(t); ended != tc.want {
			t.Errorf("%s: ended: %t", name, ended)
		}
	}
}

func TestProcessIsNotTouchedIfAnotherProgramHoldsItsPort(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	listener := must.Get(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer listener.Close()
	s := &Process{spec: Spec{Root: t.TempDir(), PIDFile: "pid", Program: "true", Start: []string{"/bin/true"}, Port: listener.Addr().(*net.TCPAddr).Port}}
	startable := func(ctx context.Context) error { return s.Startable(ctx, nil) }
	for name, act := range map[string]func(context.Context) error{"Restart": s.Restart, "Stop": s.Stop, "Alive": s.Alive, "Startable": startable} {
		if err := act(t.Context()); err == nil || errors.Is(err, ErrNotRunning) || s.child != nil {
			t.Errorf("%s: %v, started: %t", name, err, s.child != nil)
		}
	}
	must.OK(t, s.Restore(t.Context())) // there was no restart to undo
	must.OK(t, listener.Close())
	if err := s.Reload(t.Context(), Reload{Signal: "KILL"}); err == nil || s.child != nil {
		t.Errorf("invalid reload: %v", err)
	}
	must.OK(t, s.Reload(t.Context(), Reload{Signal: "HUP"}))
	if s.child == nil {
		t.Error("the stopped service was not started")
	}
}

func TestStopFailsOnlyIfServiceItselfListensAgain(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	listener := must.Get(net.Listen("tcp", "127.0.0.1:0"))(t)
	defer listener.Close()
	self := filepath.Base(os.Args[0])
	for _, tc := range []struct {
		program string
		uid     int
		wantErr bool
	}{{self, 0, true}, {"other", 0, false}, {self, 4711, false}} {
		s := &Process{spec: Spec{Program: tc.program, Port: listener.Addr().(*net.TCPAddr).Port}, runAs: account.Account{UID: tc.uid}}
		if err := s.checkStopped(); (err != nil) != tc.wantErr {
			t.Errorf("%+v: %v", tc, err)
		}
	}
}
