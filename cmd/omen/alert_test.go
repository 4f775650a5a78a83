// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/notify"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// recordAlerts runs a fleet check that must fail, and returns its alerts.
func recordAlerts(ctx context.Context, t *testing.T) string {
	t.Helper()
	t.Chdir(t.TempDir())
	must.OK(t, os.WriteFile("alert", []byte("#!/bin/sh\necho \"$OMEN_LEVEL: $OMEN_REASON\" >>alerts\n"), 0o700))
	if run(ctx, []string{"status", "--alert", "./alert"}, strings.NewReader(""), io.Discard, io.Discard) == 0 {
		t.Error("the check succeeded")
	}
	return string(must.Get(os.ReadFile("alerts"))(t))
}

func TestInterruptedCheckSendsOneAlert(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	baostub.Start(t).Set("sys/internal/ui/mounts", func() any {
		cancel()
		return baostub.Denied()
	})
	if got := recordAlerts(ctx, t); got != "critical: "+interruptedReason+"\n" {
		t.Errorf("got %q", got)
	}
}

func TestStuckCheckSendsAlertWhenInterrupted(t *testing.T) {
	t.Chdir(t.TempDir())
	must.OK(t, os.WriteFile("alert", []byte("#!/bin/sh\necho >&2\n"), 0o700))
	output, stderr, err := os.Pipe()
	must.OK(t, err)
	defer output.Close()
	defer stderr.Close()
	ctx, cancel := context.WithCancel(t.Context())
	finish := (&statusCommand{Alert: "./alert"}).alertOnInterrupt(&session{ctx: ctx, stderr: stderr})
	defer finish()
	cancel()
	must.OK(t, output.SetReadDeadline(time.Now().Add(notify.Timeout)))
	must.Get(output.Read(make([]byte, 1)))(t)
}

func TestAlertCarriesHint(t *testing.T) {
	baostub.Start(t).Set("sys/internal/ui/mounts", baostub.Denied())
	_, hint, _ := strings.Cut(recordAlerts(t.Context(), t), "\nhint: ")
	baostub.CheckText(t, hint, "token", "")

	long := alertReason(errhint.Errorf("repair it", "%s", strings.Repeat("x", maxAlertBytes)))
	if len(long) > maxAlertBytes || !strings.HasSuffix(long, "repair it") {
		t.Errorf("the hint does not fit into a reason of %d bytes", len(long))
	}
}
