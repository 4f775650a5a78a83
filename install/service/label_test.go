// SPDX-License-Identifier: Apache-2.0

package service

import (
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/util/errhint"
)

// TestLabels reads what kernels say of processes; what is unconfined gets no label.
func TestLabels(t *testing.T) {
	const ours = "system_u:system_r:initrc_t:s0\x00"
	for text, want := range map[string]label{
		"":                                 "",
		"unconfined\n":                     "",
		"named (enforce)\n":                "exec named",
		"/usr/sbin/unbound (complain)\n":   "exec /usr/sbin/unbound",
		"system_u:system_r:named_t:s0\x00": "system_u:system_r:named_t:s0",
		"unconfined_u:unconfined_r:named_t:s0-s0:c0.c1023\x00":      "system_u:system_r:named_t:s0-s0:c0.c1023",
		"unconfined_u:unconfined_r:unconfined_t:s0-s0:c0.c1023\x00": "",
		"system_u:system_r:unconfined_service_t:s0\x00":             "",
	} {
		if got := labelFrom(text, ours); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
}

// TestLabelThatCannotBeTaken: nothing is started out of its sandbox.
func TestLabelThatCannotBeTaken(t *testing.T) {
	err := label("exec no-such-profile").confine(func() error { t.Error("started"); return nil })
	if err == nil || !strings.Contains(err.Error(), "no-such-profile") || errhint.Of(err) == "" {
		t.Errorf("%v", err)
	}
}

// A service that does not run any more is started with the label that it had, or not at all.
func TestLabelOutlivesTheService(t *testing.T) {
	spec := Spec{Root: t.TempDir(), Start: []string{"/usr/bin/true"}, PIDFile: "/run/true.pid"}
	if err := open(t, spec).saveLabel("exec no-such-profile"); err != nil {
		t.Fatal(err)
	}
	later := open(t, spec)
	for _, err := range []error{later.Startable(t.Context(), nil), later.Restart(t.Context())} {
		if err == nil || !strings.Contains(err.Error(), "no-such-profile") {
			t.Errorf("got %v", err)
		}
	}
}

// A rollback stops the service a second time, and must not need space in /run for that.
func TestLabelIsSavedOnce(t *testing.T) {
	s := open(t, Spec{Root: t.TempDir(), Start: []string{"/usr/bin/true"}, PIDFile: "/run/true.pid"})
	save := func() os.FileInfo {
		failed := s.saveLabel("exec named")
		info, err := os.Stat(s.labelPath())
		if failed != nil || err != nil {
			t.Fatal(failed, err)
		}
		return info
	}
	if first := save(); !os.SameFile(first, save()) {
		t.Error("it was written again")
	}
}
