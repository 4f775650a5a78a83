// SPDX-License-Identifier: Apache-2.0

package signedboot

import (
	"encoding/asn1"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/bootlogs"
	"funlab.casa/omen/internal/testutil/must"
)

func bootWith(commandLine string) *Facts {
	return &Facts{Signers: Signers{microsoft2011: ""}, CommandLines: []string{commandLine}}
}

func TestCommandLineChanges(t *testing.T) {
	for _, tc := range []struct{ line, violation, setting string }{
		{"root=a  ro splash crashkernel=1G-4G:192M,4G-:256M panic=-1", "", ""},
		{"root=a pages=16 ro", "", ""},
		{"root=a ro nosmt", `added "nosmt"`, ""},
		{"root=a", `removed "ro"`, ""},
		{"root=b ro", `added "root=b", removed "root=a"`, ""},
		{"root=a ro ostree=/a/0 ostree=/b/0", "added", `boot_options = ["pages=*", "ostree=*"]`},
		{"root=a ro rootflags=subvol=@/.snapshots/8/snapshot", "added", `boot_options = ["pages=*", "rootflags=subvol=*.snapshots/*"]`},
		{"ro root=a", "reordered", ""},
		{"ro root=a nosmt", `added "nosmt", reordered or repeated options in "ro root=a nosmt"`, ""},
		{"root=a root=a", `removed "ro", reordered or repeated`, ""},
		{"root=a ro console=*", "added", ""},
		{"root=a ro init=/bin/bash", "added", ""},
		{`root=a ro "init=/bin/bash"`, "added", ""},
		{"root=a ro rd.break", "added", ""},
		{"root=a ro ostree=/a/0 systemd.debug_shell", "added", ""},
		{"root=a ro rdinit=/bin/sh", "added", ""},
		{"root=a ro initrd=/other", "added", ""},
		{"root=a ro pages=1\tsingle", `added "pages=1\tsingle"`, ""},
		{"root=a ro pages=\u00a0single", "added", ""}, // the kernel treats the byte 0xa0 as a space
		{"root=a ro quiet\nsingle", "added", ""},
		{`root=a pages=" ro`, "added", ""},
	} {
		p := policyFor(t, bootWith("root=a ro quiet"))
		p.Options = []string{"pages=*"}
		wantViolation(t, p, bootWith(tc.line), tc.violation)
		if got := strings.Join(p.SettingsToAccept(bootWith(tc.line)), "\n"); got != tc.setting {
			t.Errorf("%q: got the setting %s, want %s", tc.line, got, tc.setting)
		}
	}
}

func TestMicrosoftCAsCountAsOneSigner(t *testing.T) {
	// Take both certificates from real logs, so that the test checks the constants.
	accepted := observe(t, bootlogs.Read(t, bootlogs.First)).Signers.IDs()
	log := bootlogs.Read(t, "db-2023")
	newer := Signers{}
	for i := range log {
		var value asn1.RawValue
		if _, err := asn1.Unmarshal(log[i:], &value); err == nil && commonName(value.FullBytes) == "Microsoft UEFI CA 2023" {
			newer.add(value.FullBytes, "")
		}
	}
	if len(newer) != 1 || len(newer.Except(accepted)) > 0 {
		t.Errorf("%v does not cover %v", accepted, newer)
	}
	if len(newer.Except([]string{microsoftOptionROM2023})) == 0 {
		t.Error("the CA for option ROMs covers the CA for boot loaders")
	}
}

func TestFullPolicyForgetsOldestBoot(t *testing.T) {
	p := new(Policy)
	for i := range maxRecorded + 1 {
		must.OK(t, p.Accept(bootWith(fmt.Sprint("image=", i))))
	}
	wantViolation(t, p, bootWith("image=0"), "added")
	wantViolation(t, p, bootWith("image=1"), "")
}

func TestOnlyValidBootCanBeAccepted(t *testing.T) {
	invalid := bootWith("ro")
	invalid.Problem = "Secure Boot is off"
	p := new(Policy)
	if err := p.Accept(invalid); err == nil || p.IsEnforced() {
		t.Errorf("got %v, and recorded %+v", err, p.Recorded)
	}
	must.OK(t, p.Accept(bootWith("ro")))
	if !p.IsEnforced() {
		t.Error("the policy is not enforced after its first boot")
	}
	wantViolation(t, p, invalid, "Secure Boot is off")
	wantViolation(t, p, &Facts{CommandLines: []string{"ro"}}, "no signer")
}

func TestMissingPolicyIsNotEnforced(t *testing.T) {
	if (*Policy)(nil).IsEnforced() {
		t.Error("a nil policy is enforced")
	}
	for status, want := range map[*Status]bool{nil: false, {}: false, {Enforced: true}: true} {
		if got := status.IsEnforced(); got != want {
			t.Errorf("%+v: got %t", status, got)
		}
	}
}

func TestBootWithoutCommandLineMustBeAcceptedOnce(t *testing.T) {
	unmeasured := &Facts{Signers: Signers{microsoft2011: ""}}
	p := policyFor(t, bootWith("ro"))
	wantViolation(t, p, unmeasured, "no longer measures")
	must.OK(t, p.Accept(unmeasured))
	must.OK(t, p.Accept(bootWith("rw")))
	wantViolation(t, p, unmeasured, "")
}

func TestSignerMustBeRecordedOrConfigured(t *testing.T) {
	p := policyFor(t, &Facts{Signers: Signers{"own": ""}, CommandLines: []string{"ro"}})
	wantViolation(t, p, bootWith("ro"), "new signer")
	p.Signers = []string{microsoft2023}
	wantViolation(t, p, bootWith("ro"), "")
}

func TestNoSettingIsSuggestedUnlessItSuffices(t *testing.T) {
	boot := bootWith("ro ostree=/a/0")
	boot.OtherSteps = []string{"rmmod tpm"}
	if got := policyFor(t, bootWith("ro")).SettingsToAccept(boot); got != nil {
		t.Errorf("got %q", got)
	}
}

func TestRedactHidesCommandLine(t *testing.T) {
	p := policyFor(t, bootWith(`ro password="a secret b"`))
	withStep := bootWith(p.Recorded.CommandLines[0])
	withStep.OtherSteps = []string{"multiboot /xen password=secret"}
	for _, boot := range []*Facts{bootWith("ro"), bootWith(`ro password="a secret2 b"`), bootWith(`password="a secret b" ro`), withStep} {
		v := p.Evaluate(boot)[0]
		if got := Redact(v.Check, v.Text); !strings.Contains(v.Text, "secret") || strings.Contains(got, "secret") {
			t.Errorf("%s: got %s", v.Text, got)
		}
	}
	for check, text := range map[string]string{CheckOptions: unmeasuredText, CheckSigners: `new signer "a"`} {
		if got := Redact(check, text); got != text {
			t.Errorf("%s: got %s", text, got)
		}
	}
}

func TestInvalidOptionIsReportedWithoutValue(t *testing.T) {
	got := fmt.Sprint(Settings{Options: []string{`password="a secret"`}}.Check())
	if !strings.Contains(got, "password") || strings.Contains(got, "secret") {
		t.Errorf("got %s", got)
	}
}
