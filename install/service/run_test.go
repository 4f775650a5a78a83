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
)

// slow is a command that runs until the test lets it go on. It notes each start.
type slow struct {
	Reload
	t             *testing.T
	root          string
	starts, going string
}

func slowReload(t *testing.T, end string) *slow {
	t.Helper()
	dir := t.TempDir()
	s := &slow{t: t, root: t.TempDir(), starts: filepath.Join(dir, "starts"), going: filepath.Join(dir, "go on")}
	s.Command = []string{script(t, `echo begins; echo >>"$1"; while [ ! -e "$2" ]; do sleep 0.05; done; echo ends; `+end), s.starts, s.going}
	t.Cleanup(s.goOn)
	return s
}

func (s *slow) goOn() {
	s.t.Helper()
	if err := os.WriteFile(s.going, nil, 0o600); err != nil {
		s.t.Error(err)
	}
	if err := s.Await(context.Background(), s.root, time.Minute); err != nil {
		s.t.Error(err)
	}
}

func (s *slow) begun() int { return len(s.read(s.starts)) }

func (s *slow) read(path string) string {
	text, _ := os.ReadFile(path) //nolint:errcheck // it has not begun
	return string(text)
}

// interrupted runs the command until somebody gives up waiting.
func (s *slow) interrupted() {
	s.t.Helper()
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	go func() {
		defer cancel()
		eventually(s.t, "it runs", func() bool { return s.begun() > 0 })
	}()
	var unfinished *UnfinishedError
	if err := s.run(ctx, s.root); !errors.As(err, &unfinished) || unfinished.Command != s.Command[0] || time.Since(unfinished.Since) > time.Minute {
		s.t.Fatalf("got %v", err)
	}
}

// TestSlowReloadCommand: who gives up waiting does not end the command; who asks again waits for
// the same one; at last it is known how it ended, once.
func TestSlowReloadCommand(t *testing.T) {
	for end, want := range map[string]string{"exit 0": "", "exit 3": "exit status 3: begins ends"} {
		s := slowReload(t, end)
		s.interrupted()
		s.interrupted()
		if n := s.begun(); n != 1 {
			t.Errorf("started %d times", n)
		}
		s.goOn()
		if err := s.Outcome(t.Context(), s.root); want == "" && err != nil || want != "" && (err == nil || !strings.HasSuffix(err.Error(), want)) {
			t.Errorf("%s: got %v", end, err)
		}
		if err := s.Outcome(t.Context(), s.root); err != nil {
			t.Errorf("told twice: %v", err)
		}
		if left, err := os.ReadDir(filepath.Join(s.root, "run/omen-agent")); err != nil || len(left) > 0 {
			t.Errorf("left: %v, %v", left, err)
		}
		if err := s.run(t.Context(), s.root); (err == nil) != (want == "") || s.begun() != 2 {
			t.Errorf("the next time: %v, started %d times", err, s.begun())
		}
	}
}

// TestReloadCommandOfAnother: a command outlives the process that started it, and is found.
func TestReloadCommandOfAnother(t *testing.T) {
	s := slowReload(t, "exit 3")
	s.interrupted()
	f := s.file(s.root)
	found, there, err := f.read()
	if err != nil || !there || !found.Process.alive() {
		t.Fatalf("no record of it: %+v", found)
	}
	found.Parent.Start++ // it has ended, and another has its number
	if ended, err := found.state(t.Context()); ended || err != nil {
		t.Errorf("ended %t, %v", ended, err)
	}
	found.Process.Start++
	if ended, err := found.state(t.Context()); !ended || err != nil {
		t.Errorf("ended %t, %v", ended, err)
	}
}

// TestReloadCommandThatLeavesTheService: a service that the command has started goes on, and what
// it says is not lost, nor is it in the way.
func TestReloadCommandThatLeavesTheService(t *testing.T) {
	dir := t.TempDir()
	going, root := filepath.Join(dir, "go on"), t.TempDir()
	how := Reload{Command: []string{script(t, `(while [ ! -e "$1" ]; do sleep 0.05; done; echo the service ends; mv "$1" "$1.seen") &`), going}}
	if err := how.run(t.Context(), root); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(going, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the service runs on", func() bool { _, err := os.Stat(going + ".seen"); return err == nil })
	if said, err := os.ReadFile(how.file(root).log()); err != nil || string(said) != "the service ends\n" {
		t.Errorf("%q, %v", said, err)
	}
}
