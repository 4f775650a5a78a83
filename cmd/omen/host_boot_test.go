// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/signedboot"
)

func TestHostExplainsOutdatedRecord(t *testing.T) {
	for name, tc := range map[string]struct {
		change         func(*openbao.BootVerdict)
		want, unwanted string
	}{
		"outdated":  {func(*openbao.BootVerdict) {}, "omen baseline promote web --role omen", "next kernel"},
		"current":   {func(b *openbao.BootVerdict) { b.SignedOutdated = false }, "booted with", "old record"},
		"old facts": {func(b *openbao.BootVerdict) { b.Signed.CommandLines = []string{"ro"} }, "next kernel", "omen baseline"},
		"finding":   {func(b *openbao.BootVerdict) { b.Findings = make([]bootpolicy.Finding, 1) }, "old record", "omen baseline"},
	} {
		b := &openbao.BootVerdict{Role: "omen", Signed: new(signedboot.Facts), SignedOutdated: true}
		tc.change(b)
		var out strings.Builder
		printBootVerdict(rowWriter{&out}, &snapshot.Host{Name: "web"}, b, time.Now())
		if got := out.String(); !strings.Contains(got, tc.want) || strings.Contains(got, tc.unwanted) {
			t.Errorf("%s: got\n%s", name, got)
		}
	}
}

func TestPromotionOfOutdatedRecordShowsEveryStep(t *testing.T) {
	var out strings.Builder
	facts := &signedboot.Facts{OtherSteps: []string{"initrd"}}
	printBootChanges(&out, map[string]*openbao.BootVerdict{"web": {Signed: facts, SignedOutdated: true}})
	if !strings.Contains(out.String(), "initrd") {
		t.Errorf("got %s", &out)
	}
}
