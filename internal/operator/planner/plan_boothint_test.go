// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/signedboot"
)

func TestBootHintDependsOnWhetherEventLogIsReadable(t *testing.T) {
	for unreadable, want := range map[bool]string{true: "omen-agent doctor", false: "reboot the host"} {
		lastBoot := &openbao.BootVerdict{Accepted: true, Signed: &signedboot.Facts{Problem: "problem", Unreadable: unreadable}}
		p := PlanBoot("a", &fleet.Host{Boot: fleet.BootSigned}, openbao.Host{SignedBoot: new(signedboot.Status)}, lastBoot)
		if !strings.Contains(p.Hint, want) {
			t.Errorf("unreadable: %t: got the hint %q", unreadable, p.Hint)
		}
	}
}

func TestBootPlanOmitsKernelOptions(t *testing.T) {
	facts := &signedboot.Facts{CommandLines: []string{"password=secret"}, OtherSteps: []string{"multiboot /xen password=secret"}}
	p := PlanBoot("a", &fleet.Host{Boot: fleet.BootSigned}, openbao.Host{SignedBoot: new(signedboot.Status)}, &openbao.BootVerdict{Accepted: true, Signed: facts})
	if got := strings.Join(p.Details, "\n"); !strings.Contains(got, "omen host") || strings.Contains(got, "secret") {
		t.Errorf("got %s", got)
	}
}

func TestSignedBootIsNotActivatedOnVolatileOption(t *testing.T) {
	const snapshot = "rootflags=subvol=@secret/.snapshots/7/snapshot"
	for _, tc := range []struct{ option, allowed, hint string }{
		{option: "root=LABEL=cloudimg-rootfs", hint: "regenerated GRUB configuration"},
		{option: "root=LABEL=other"},
		{option: "ignition.firstboot", hint: "reboot the host"},
		{option: "ignition.firstboot", allowed: "ignition.firstboot"},
		{option: "ostree=/secret/0", hint: `"ostree=*"`},
		{option: "ostree=/secret/0", allowed: "ostree=/secret/0", hint: `"ostree=*"`},
		{option: "ostree=/secret/0", allowed: "ostree=*"},
		{option: snapshot, hint: `"rootflags=subvol=*.snapshots/*"`},
		{option: snapshot, allowed: "rootflags=subvol=*.snapshots/*"},
		{option: "rootflags=subvol=root"},
	} {
		h := &fleet.Host{Boot: fleet.BootSigned, BootSettings: signedboot.Settings{Options: strings.Fields(tc.allowed)}}
		record := openbao.Host{SignedBoot: &signedboot.Status{Settings: h.BootSettings}}
		lastBoot := &openbao.BootVerdict{Accepted: true, Signed: &signedboot.Facts{CommandLines: []string{"ro " + tc.option}}}
		p := PlanBoot("a", h, record, lastBoot)
		activates := len(p.Changes) > 0
		if activates != (tc.hint == "") || !strings.Contains(p.Hint, tc.hint) || strings.Contains(p.Obstacle+p.Hint, "secret") {
			t.Errorf("%q: got %+v", tc, p)
		}
		record.SignedBoot.Enforced = true
		if p := PlanBoot("a", h, record, lastBoot); p.Obstacle != "" || len(p.Changes) > 0 {
			t.Errorf("%q: an active policy got %+v", tc, p)
		}
	}
}
