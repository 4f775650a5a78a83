// SPDX-License-Identifier: Apache-2.0

package sysquery

import (
	"context"
	"errors"
	"io/fs"
	"strings"
	"testing"
	"time"
)

func TestRun(t *testing.T) {
	t.Setenv("SECRET", "x")
	if output, err := Run(t.Context(), "/usr/bin/env"); err != nil || strings.Contains(output, "SECRET") || !strings.Contains(output, "LC_ALL=C") {
		t.Errorf("%q, %v", output, err)
	}
	if _, err := Run(t.Context(), "/bin/sh", "-c", "echo locked >&2; exit 3"); err == nil || err.Error() != "exit status 3: locked" {
		t.Errorf("got %v", err)
	}
}

// Run must fail promptly if the program writes endless output or hangs.
func TestRunEnforcesLimits(t *testing.T) {
	start := time.Now()
	if _, err := Run(t.Context(), "/usr/bin/yes"); err == nil || !strings.Contains(err.Error(), "output exceeds 64 KiB") {
		t.Errorf("endless output: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := Run(ctx, "/bin/sh", "-c", "sleep 60"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("hanging program: %v", err)
	}
	if elapsed := time.Since(start); elapsed >= timeout {
		t.Errorf("took %v", elapsed)
	}
}

func TestGetent(t *testing.T) {
	if lines, err := Getent(t.Context(), "passwd", "root"); err != nil || len(lines) != 1 || !strings.HasPrefix(lines[0], "root:") {
		t.Errorf("%q, %v", lines, err)
	}
	for _, name := range []string{"", "--help", "no-such-user", "a\nb"} {
		if lines, err := Getent(t.Context(), "passwd", name); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%q: %q, %v", name, lines, err)
		}
	}
}

func TestLookupHost(t *testing.T) {
	addrs, err := LookupHost(t.Context(), "localhost")
	if err != nil || len(addrs) == 0 || !addrs[0].IsLoopback() {
		t.Errorf("localhost: %v, %v", addrs, err)
	}
	invalidName := strings.Repeat("x", 64) // too long for a DNS label, so no query is sent
	for _, host := range []string{"", "--help", invalidName} {
		if addrs, err := LookupHost(t.Context(), host); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%q: %v, %v", host, addrs, err)
		}
	}
}
