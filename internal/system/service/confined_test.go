// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/wait"
)

// A container on the host's network may run a program with the service's name, on the same port at
// another address. omen-agent must neither stop nor restart that program.
func TestHostNetworkContainerIsNotStopped(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake := installFake(t)
	contained := startManually(t, "", "/usr/bin/unshare", "--mount", "--ipc", "--uts", fake, "at", "127.0.0.9:8881")
	wait.For(t, time.Minute, "the container listens", func() bool { return holdsPort(contained.Process.Pid) })
	startManually(t, "", fake, "worker", fmt.Sprint(testPort))
	wait.For(t, time.Minute, "the service listens", func() bool { return isListening(testPort) })

	s := newTestProcess(t, Spec{Start: []string{fake, "worker", fmt.Sprint(testPort)}, Port: testPort})
	defer s.Close()
	for _, operation := range []func(context.Context) error{s.Restart, s.Restore, s.Stop} {
		if err := operation(t.Context()); err != nil {
			t.Error(err)
		}
	}
	if !holdsPort(contained.Process.Pid) {
		t.Error("the container was stopped")
	}
	if err := s.Startable(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "namespaces") {
		t.Errorf("with only the container on the port: %v", err)
	}
}

func TestContainerHintSuggestsOnlyWhatTheProfileAccepts(t *testing.T) {
	for program, want := range map[string]string{
		"keylime_verifier":  "keylime-containers.md",
		"keylime_registrar": "keylime-containers.md",
		"keylime_agent":     "on the host",
		"nginx":             "set reload",
	} {
		if hint := containerHint(program); !strings.Contains(hint, want) {
			t.Errorf("%s: %s", program, hint)
		}
	}
}

func holdsPort(pid int) bool {
	sockets, err := listeningSockets(testPort)
	return err == nil && process{pid: pid}.holdsSocket(sockets)
}

// A process with reduced privileges controls its own command line, so that command line must not be
// run again with full privileges.
func TestConfinedProcessRestartsWithConfiguredCommand(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	fake := installFake(t)
	startManually(t, "", "/usr/bin/setpriv", "--no-new-privs", "--reuid=4711", fake, "at", fmt.Sprintf("127.0.0.1:%d", testPort))
	wait.For(t, time.Minute, "the service listens", func() bool { return isListening(testPort) })
	s := newTestProcess(t, Spec{Start: []string{fake, "worker", fmt.Sprint(testPort)}, User: "0", Port: testPort})
	for _, operation := range []func(context.Context) error{s.Restart, s.Restore} {
		must.OK(t, operation(t.Context()))
		wait.For(t, time.Minute, "the service listens again", func() bool { return isListening(testPort) })
		p := process{pid: s.onlyPID(t)}
		if uid, _, err := p.ids(); err != nil || uid != 0 || !slices.Equal(p.readStrings("cmdline"), s.spec.Start) {
			t.Errorf("runs as %q of user %d: %v", p.readStrings("cmdline"), uid, err)
		}
	}
}
