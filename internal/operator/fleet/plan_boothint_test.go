// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/signedboot"
)

func TestBootHintDependsOnWhetherEventLogIsReadable(t *testing.T) {
	for unreadable, want := range map[bool]string{true: "omen-agent doctor", false: "reboot the host"} {
		lastBoot := &openbao.BootVerdict{Accepted: true, Signed: &signedboot.Facts{Problem: "problem", Unreadable: unreadable}}
		p := PlanBoot("a", &Host{Boot: BootSigned}, openbao.Host{SignedBoot: new(signedboot.Status)}, lastBoot)
		if !strings.Contains(p.Hint, want) {
			t.Errorf("unreadable: %t: got the hint %q", unreadable, p.Hint)
		}
	}
}

func TestBootPlanOmitsKernelOptions(t *testing.T) {
	facts := &signedboot.Facts{CommandLines: []string{"password=secret"}, OtherSteps: []string{"multiboot /xen password=secret"}}
	p := PlanBoot("a", &Host{Boot: BootSigned}, openbao.Host{SignedBoot: new(signedboot.Status)}, &openbao.BootVerdict{Accepted: true, Signed: facts})
	if got := strings.Join(p.Details, "\n"); !strings.Contains(got, "omen host") || strings.Contains(got, "secret") {
		t.Errorf("got %s", got)
	}
}
