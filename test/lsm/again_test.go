// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package lsm

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install/service"
)

// TestStartedAgain: a service without a unit, which somebody has confined by hand, is confined as
// before after a restart, and after the way back.
func TestStartedAgain(t *testing.T) {
	profile := filepath.Join(t.TempDir(), "profile")
	domain, command := "omen-test", []string{"/usr/bin/sleep", "1000"}
	by := []string{"aa-exec", "-p", domain, "--"}
	if os.Getenv(insideKey) == "selinux" {
		domain = "crond_t"
		by = []string{"runcon", "-t", domain}
		defer run(t, "setenforce", "1")
		run(t, "setenforce", "0") // that domain is for another program; labels are as ever
	} else {
		if err := os.WriteFile(profile, []byte("profile omen-test { file, signal, ptrace, capability, unix, }\n"), 0o644); err != nil {
			t.Fatal(err)
		}
		run(t, "apparmor_parser", "--replace", profile)
	}
	byHand := exec.Command(by[0], append(by[1:], command...)...)
	if err := byHand.Start(); err != nil {
		t.Fatal(err)
	}
	go func() { _ = byHand.Wait() }() // reaped when it ends
	pidFile := filepath.Join(t.TempDir(), "sleep.pid")
	if err := os.WriteFile(pidFile, fmt.Appendln(nil, byHand.Process.Pid), 0o644); err != nil {
		t.Fatal(err)
	}
	before := awaitLabel(t, pidFile)
	s, err := service.Find(t.Context(), service.Spec{Root: "/", Start: command, User: "root", PIDFile: pidFile})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for at, act := range []func(context.Context) error{s.Restart, s.Restore} {
		if err := act(t.Context()); err != nil {
			t.Fatal(err)
		}
		if now := awaitLabel(t, pidFile); now != before || !strings.Contains(now, domain) {
			t.Errorf("start %d: it runs as %q, and ran as %q", at+1, now, before)
		}
	}
	if err := s.Stop(t.Context()); err != nil {
		t.Error(err)
	}
}

func run(t *testing.T, name string, arguments ...string) {
	t.Helper()
	if output, err := exec.Command(name, arguments...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", name, err, output)
	}
}

// awaitLabel waits until the process in a pid file is the service, and returns what confines it.
func awaitLabel(t *testing.T, pidFile string) string {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		pid, err := os.ReadFile(pidFile)
		if err != nil {
			t.Fatal(err)
		}
		process := filepath.Join("/proc", strings.TrimSpace(string(pid)))
		if program, err := os.Readlink(process + "/exe"); err == nil && filepath.Base(program) == "sleep" {
			label, err := os.ReadFile(process + "/attr/current")
			if err != nil {
				t.Fatal(err)
			}
			return string(label)
		}
	}
	t.Fatal("it does not run")
	return ""
}
