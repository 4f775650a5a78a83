// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
)

func TestPossibleFormerPollers(t *testing.T) {
	const poller = "[host.new]\ntenant = 'new.test'\nverifier = 'new.test'\n"
	now := time.Now()
	for name, tc := range map[string]struct {
		hosts  string
		change func(*openbao.Host)
		want   bool
	}{
		"unlisted":                {hosts: poller, want: true},
		"listed":                  {hosts: poller + "[host.old]"},
		"renamed":                 {hosts: poller + "was = 'old'"},
		"file without a tenant":   {hosts: "[host.new]\nnginx = 'new.test'"},
		"file with two verifiers": {hosts: poller + "[host.other]\nverifier = 'other.test'"},
		"missed two check-ins":    {hosts: poller, change: func(h *openbao.Host) { h.LastSeen = now.Add(-2 * time.Hour) }, want: true},
		"no longer checks in":     {hosts: poller, change: func(h *openbao.Host) { h.LastSeen = now.Add(-3 * time.Hour) }},
		"quarantined":             {hosts: poller, change: func(h *openbao.Host) { h.State = "quarantined" }},
		"has never reported":      {hosts: poller, change: func(h *openbao.Host) { h.Report = nil }},
	} {
		file := must.Get(fleet.Parse("fleet.toml", []byte("server = 'https://bao.test:8200'\n"+tc.hosts)))(t)
		old := openbao.Host{Name: "old", State: openbao.StateActive, LastSeen: now, Report: new(openbao.Report)}
		if tc.change != nil {
			tc.change(&old)
		}
		if got := len(PossibleFormerPollers(file, []openbao.Host{old}, now)) == 1; got != tc.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestMayPoll(t *testing.T) {
	for policy, want := range map[string]bool{
		`path "auth/tpm/keylime" { capabilities = ["read", "update"] }`:   true,
		`path "auth/tpm/keylime" { capabilities = ["read"] }`:             false,
		`path "auth/tpm/host/old/report" { capabilities = ["update"] }`:   false,
		`# path "auth/tpm/keylime" { capabilities = ["read", "update"] }`: false,
	} {
		if MayPoll(policy, "auth/tpm") != want {
			t.Errorf("%s: want %t", policy, want)
		}
	}
}
