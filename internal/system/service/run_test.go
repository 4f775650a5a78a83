// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// slowReload is a reload command that blocks until the test releases it. It counts its starts.
type slowReload struct {
	Reload
	t                       *testing.T
	root                    string
	startsFile, releaseFile string
}

func newSlowReload(t *testing.T, lastCommand string) *slowReload {
	t.Helper()
	dir := t.TempDir()
	s := &slowReload{t: t, root: t.TempDir(), startsFile: filepath.Join(dir, "starts"), releaseFile: filepath.Join(dir, "go on")}
	s.Command = []string{writeScript(t, `echo begins; echo >>"$1"; while [ ! -e "$2" ]; do sleep 0.05; done; echo ends; `+lastCommand), s.startsFile, s.releaseFile}
	t.Cleanup(s.release)
	return s
}

func (s *slowReload) release() {
	s.t.Helper()
	if err := os.WriteFile(s.releaseFile, nil, 0o600); err != nil {
		s.t.Error(err)
	}
	if err := s.Await(context.Background(), s.root, time.Minute); err != nil {
		s.t.Error(err)
	}
}

func (s *slowReload) startCount() int { return len(s.read(s.startsFile)) }

func (s *slowReload) read(path string) string {
	text, _ := os.ReadFile(path) //nolint:errcheck // the file is missing until the command starts
	return string(text)
}

// runAndCancel runs the command, cancels the wait once the command has started, and expects an
// UnfinishedError.
func (s *slowReload) runAndCancel() {
	s.t.Helper()
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	go func() {
		defer cancel()
		wait.For(s.t, time.Minute, "the command has started", func() bool { return s.startCount() > 0 })
	}()
	var unfinished *UnfinishedError
	if err := s.run(ctx, s.root); !errors.As(err, &unfinished) || unfinished.Command != s.Command[0] || time.Since(unfinished.Since) > time.Minute {
		s.t.Fatalf("got %v", err)
	}
}

// Canceling the wait must not kill the command, and a second call must wait for the same run.
// Outcome must then report the result exactly once.
func TestReloadCommandSurvivesCanceledWait(t *testing.T) {
	for lastCommand, want := range map[string]string{"exit 0": "", "exit 3": "exit status 3: begins ends"} {
		s := newSlowReload(t, lastCommand)
		s.runAndCancel()
		s.runAndCancel()
		if n := s.startCount(); n != 1 {
			t.Errorf("started %d times", n)
		}
		s.release()
		if err := s.Outcome(t.Context(), s.root); want == "" && err != nil || want != "" && (err == nil || !strings.HasSuffix(err.Error(), want)) {
			t.Errorf("%s: got %v", lastCommand, err)
		}
		if err := s.Outcome(t.Context(), s.root); err != nil {
			t.Errorf("the failure was reported twice: %v", err)
		}
		if leftovers, err := os.ReadDir(filepath.Join(s.root, "run/omen-agent")); err != nil || len(leftovers) > 0 {
			t.Errorf("leftover files: %v, %v", leftovers, err)
		}
		if err := s.run(t.Context(), s.root); (err == nil) != (want == "") || s.startCount() != 2 {
			t.Errorf("the next time: %v, started %d times", err, s.startCount())
		}
	}
}

// A command counts as running until both it and the agent process that started it have exited.
func TestReloadCommandOutlivesItsParent(t *testing.T) {
	s := newSlowReload(t, "exit 3")
	s.runAndCancel()
	f := s.runFile(s.root)
	state, exists, err := f.read()
	if err != nil || !exists || !state.Process.alive() {
		t.Fatalf("no record of the run: %+v", state)
	}
	state.Parent.Start++ // simulate a parent that exited and whose PID was reused
	if ended, err := state.state(t.Context()); ended || err != nil {
		t.Errorf("ended %t, %v", ended, err)
	}
	state.Process.Start++
	if ended, err := state.state(t.Context()); !ended || err != nil {
		t.Errorf("ended %t, %v", ended, err)
	}
}

// A service that the command starts in the background must not block the reload, and its later
// output must not be lost.
func TestReloadCommandBackgroundProcessSurvives(t *testing.T) {
	dir := t.TempDir()
	releaseFile, root := filepath.Join(dir, "go on"), t.TempDir()
	reload := Reload{Command: []string{writeScript(t, `(while [ ! -e "$1" ]; do sleep 0.05; done; echo the service ends; mv "$1" "$1.seen") &`), releaseFile}}
	must.OK(t, reload.run(t.Context(), root))
	must.OK(t, os.WriteFile(releaseFile, nil, 0o600))
	wait.For(t, time.Minute, "the service runs on", func() bool { _, err := os.Stat(releaseFile + ".seen"); return err == nil })
	if output, err := os.ReadFile(reload.runFile(root).logPath()); err != nil || string(output) != "the service ends\n" {
		t.Errorf("%q, %v", output, err)
	}
}
