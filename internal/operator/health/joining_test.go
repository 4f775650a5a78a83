// SPDX-License-Identifier: Apache-2.0

package health

import (
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
)

func TestFindingHasLikelyNextCommand(t *testing.T) {
	approved := func(ago time.Duration) func(*fixture) {
		return func(f *fixture) {
			f.web.LastSeen = time.Time{}
			f.web.EnrolmentMethod = "pending"
			f.web.Enrolled = f.Time.Add(-ago)
		}
	}
	unenrolled := func(f *fixture) { f.Hosts = nil }
	revoked := func(f *fixture) { f.cert.Revoked = true }
	for name, tc := range map[string]struct {
		change         func(*fixture)
		ssh            fleet.Switch
		label, command string
	}{
		"needs approval":      {change: unenrolled, ssh: fleet.Off, label: "waiting", command: "Run: omen approve web"},
		"needs an apply":      {change: unenrolled, label: "problem", command: "Run: omen apply"},
		"just approved":       {change: approved(time.Second), label: "waiting"},
		"approved long ago":   {change: approved(2 * day), label: "problem", command: "Run: omen apply"},
		"leftover policy":     {change: func(f *fixture) { f.HostPolicies.Value["gone"] = "" }, label: "warning", command: "Run: bao read -format=json sys/policies/acl/omen-host-gone"},
		"renewal over SSH":    {change: revoked, label: "problem", command: "Run: omen renew web"},
		"renewal without SSH": {change: revoked, ssh: fleet.Off, label: "problem", command: "Run on the host: omen-agent renew"},
		"removed": {label: "warning", change: func(f *fixture) {
			f.Hosts = nil
			f.Bans = []*openbao.Ban{{Host: "web", Reason: "deleted"}}
			clear(f.HostPolicies.Value)
		}},
	} {
		f := newFixture(t)
		f.file.Hosts[0].SSHSetting = tc.ssh
		tc.change(f)
		r := Assess(f.Snapshot, f.file)
		if r.OK || len(r.Findings) != 1 {
			t.Fatalf("%s: %q", name, describe(r))
		}
		if got := r.Findings[0]; got.Label() != tc.label || got.LabeledCommand() != tc.command {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
