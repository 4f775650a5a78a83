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

	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// TestRestartKeepsSecurityLabel starts a process manually in an AppArmor profile
// or SELinux domain. The process must have the same label after a restart and after a rollback.
func TestRestartKeepsSecurityLabel(t *testing.T) {
	profile := filepath.Join(t.TempDir(), "profile")
	domain := "omen-test"
	command := []string{"/usr/bin/sleep", "1000"}
	wrapper := []string{"aa-exec", "-p", domain, "--"}
	if os.Getenv(moduleEnv) == "selinux" {
		domain = "crond_t"
		wrapper = []string{"runcon", "-t", domain}
		defer run(t, "setenforce", "1")
		// Switch to permissive mode, because the domain's policy was written for a different
		// program. SELinux still assigns labels in that mode.
		run(t, "setenforce", "0")
	} else {
		must.OK(t, os.WriteFile(profile, []byte("profile omen-test { file, signal, ptrace, capability, unix, }\n"), 0o644))
		run(t, "apparmor_parser", "--replace", profile)
	}
	cmd := exec.Command(wrapper[0], append(wrapper[1:], command...)...)
	must.OK(t, cmd.Start())
	go func() { _ = cmd.Wait() }() // reap the process when it exits
	pidFile := filepath.Join(t.TempDir(), "sleep.pid")
	must.OK(t, os.WriteFile(pidFile, fmt.Appendln(nil, cmd.Process.Pid), 0o644))
	before := waitForLabel(t, pidFile)
	s, err := service.Find(t.Context(), service.Spec{Root: "/", Start: command, User: "root", PIDFile: pidFile})
	must.OK(t, err)
	defer s.Close()
	for i, restart := range []func(context.Context) error{s.Restart, s.Restore} {
		must.OK(t, restart(t.Context()))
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
	var process string
	wait.For(t, time.Minute, "the process runs sleep", func() bool {
		pid := must.Get(os.ReadFile(pidFile))(t)
		process = filepath.Join("/proc", strings.TrimSpace(string(pid)))
		program, err := os.Readlink(process + "/exe")
		return err == nil && filepath.Base(program) == "sleep"
	})
	return string(must.Get(os.ReadFile(process + "/attr/current"))(t))
}
