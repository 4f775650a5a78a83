// SPDX-License-Identifier: Apache-2.0

package service

import (
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// TestParseLabel uses the formats that AppArmor and SELinux report. An unconfined process must get
// no label.
func TestParseLabel(t *testing.T) {
	const selfLabel = "system_u:system_r:initrc_t:s0\x00"
	for text, want := range map[string]securityLabel{
		"":                                 "",
		"unconfined\n":                     "",
		"named (enforce)\n":                "exec named",
		"/usr/sbin/unbound (complain)\n":   "exec /usr/sbin/unbound",
		"system_u:system_r:named_t:s0\x00": "system_u:system_r:named_t:s0",
		"unconfined_u:unconfined_r:named_t:s0-s0:c0.c1023\x00":      "system_u:system_r:named_t:s0-s0:c0.c1023",
		"unconfined_u:unconfined_r:unconfined_t:s0-s0:c0.c1023\x00": "",
		"system_u:system_r:unconfined_service_t:s0\x00":             "",
	} {
		if got := parseLabel(text, selfLabel); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
}

// A confined service must never be restarted without its confinement.
func TestConfineFailsIfLabelingFails(t *testing.T) {
	err := securityLabel("exec no-such-profile").confine(func() error { t.Error("started"); return nil })
	if err == nil || !strings.Contains(err.Error(), "no-such-profile") || errhint.Of(err) == "" {
		t.Errorf("%v", err)
	}
}

// A stopped service must be started with its saved label, or not at all.
func TestSavedLabelAppliesToStoppedService(t *testing.T) {
	spec := Spec{Root: t.TempDir(), Start: []string{"/usr/bin/true"}, PIDFile: "/run/true.pid"}
	must.OK(t, newTestProcess(t, spec).saveLabel("exec no-such-profile"))
	later := newTestProcess(t, spec)
	for _, err := range []error{later.Startable(t.Context(), nil), later.Restart(t.Context())} {
		if err == nil || !strings.Contains(err.Error(), "no-such-profile") {
			t.Errorf("got %v", err)
		}
	}
}

// A rollback stops the service a second time, and must not need space in /run for that.
func TestLabelIsSavedOnce(t *testing.T) {
	s := newTestProcess(t, Spec{Root: t.TempDir(), Start: []string{"/usr/bin/true"}, PIDFile: "/run/true.pid"})
	save := func() os.FileInfo {
		saveErr := s.saveLabel("exec named")
		info, err := os.Stat(s.labelPath())
		if saveErr != nil || err != nil {
			t.Fatal(saveErr, err)
		}
		return info
	}
	if first := save(); !os.SameFile(first, save()) {
		t.Error("it was written again")
	}
}

func TestRestartChecksLabelBeforeStopping(t *testing.T) {
	s := newTestProcess(t, Spec{Root: t.TempDir(), Start: []string{"/usr/bin/true"}, PIDFile: "/run/true.pid"})
	must.OK(t, s.saveLabel("exec no-such-profile"))
	pidFile := s.spec.Root + s.spec.PIDFile // every stop removes this file
	must.OK(t, os.WriteFile(pidFile, nil, 0o600))
	if err := s.Restart(t.Context()); err == nil {
		t.Error("Restart reports success")
	}
	if _, err := os.Stat(pidFile); err != nil {
		t.Errorf("the service was stopped: %v", err)
	}
}
