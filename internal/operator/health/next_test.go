// SPDX-License-Identifier: Apache-2.0

package health

import (
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/keylimestate"
)

func TestNextStepsOmitNotesAndRepetitions(t *testing.T) {
	got := NextSteps([]*Finding{{Command: "a"}, {Command: "a"}, {}, {Command: "b", isNote: true}, {Hint: "Only if.", Command: "c", OnHost: true}})
	if want := []string{"Run: a", "Only if.\nRun on the host: c"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestNextStepsFollowFromRecord(t *testing.T) {
	refusedBy := func(rule string) func(*snapshot.Host) {
		return func(h *snapshot.Host) { h.LastRefusal = &openbao.Refusal{Rule: rule} }
	}
	for want, change := range map[string]func(*snapshot.Host){
		"Enrol a host by its TPM ID": func(h *snapshot.Host) { h.Roles = nil },
		"omen baseline promote web":  refusedBy("boot-policy"),
		"omen unban TPM_ID":          refusedBy("tpm-taken"),
		"bao read auth/tpm/config":   refusedBy("ek-certificate"),
		"omen-agent renew":           refusedBy("audience"),
		"repair the host and reboot it": func(h *snapshot.Host) {
			h.State = "quarantined"
			h.Keylime = &keylimestatus.Attestation{State: keylimestate.Failing}
		},
		"quarantined again": func(h *snapshot.Host) {
			h.State = "quarantined"
			h.StateChange = &openbao.StateChange{Reason: "failed attestation"}
		},
	} {
		h := &snapshot.Host{Name: "web", State: openbao.StateActive, Roles: []string{"omen"}, LastSeen: time.Now()}
		change(h)
		findings := Assess(&snapshot.Snapshot{Time: time.Now(), AuthPath: "auth/tpm", Hosts: []*snapshot.Host{h}}, nil).About("web")
		if got := strings.Join(NextSteps(findings), "\n"); !strings.Contains(got, want) {
			t.Errorf("%q is missing from %q", want, got)
		}
	}
}
