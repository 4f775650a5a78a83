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

// TestRestartKeepsConfinementOfServiceWithoutUnit starts a process manually in an AppArmor profile
// or SELinux domain. The process must have the same label after a restart and after a rollback.
func TestRestartKeepsConfinementOfServiceWithoutUnit(t *testing.T) {
	profile := filepath.Join(t.TempDir(), "profile")
	domain := "omen-test"
	command := []string{"/usr/bin/sleep", "1000"}
	wrapper := []string{"aa-exec", "-p", domain, "--"}
	if os.Getenv(moduleEnv) == "selinux" {
		domain = "crond_t"
		wrapper = []string{"runcon", "-t", domain}
		defer run(t, "setenforce", "1")
		// The domain's policy is for a different program. Permissive mode still assigns labels as
		// usual.
		run(t, "setenforce", "0")
	} else {
		if err := os.WriteFile(profile, []byte("profile omen-test { file, signal, ptrace, capability, unix, }\n"), 0o644); err != nil {
			t.Fatal(err)
		}
		run(t, "apparmor_parser", "--replace", profile)
	}
	cmd := exec.Command(wrapper[0], append(wrapper[1:], command...)...)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() { _ = cmd.Wait() }() // reap the process when it exits
	pidFile := filepath.Join(t.TempDir(), "sleep.pid")
	if err := os.WriteFile(pidFile, fmt.Appendln(nil, cmd.Process.Pid), 0o644); err != nil {
		t.Fatal(err)
	}
	before := waitForLabel(t, pidFile)
	s, err := service.Find(t.Context(), service.Spec{Root: "/", Start: command, User: "root", PIDFile: pidFile})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for i, restart := range []func(context.Context) error{s.Restart, s.Restore} {
		if err := restart(t.Context()); err != nil {
			t.Fatal(err)
		}
		if label := waitForLabel(t, pidFile); label != before || !strings.Contains(label, domain) {
			t.Errorf("start %d: the label is %q, want %q", i+1, label, before)
		}
	}
	if err := s.Stop(t.Context()); err != nil {
		t.Error(err)
	}
}

func run(t *testing.T, name string, args ...string) {
	t.Helper()
	if output, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", name, err, output)
	}
}

// waitForLabel waits until the process in pidFile runs sleep, and returns its security label.
func waitForLabel(t *testing.T, pidFile string) string {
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
