// SPDX-License-Identifier: Apache-2.0

package health

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/loginkey"
)

func TestLoginKeyFindings(t *testing.T) {
	const bothCauses = "as after a reinstallation or a downgrade, or an intruder"
	for name, tc := range map[string]struct {
		change        func(*fixture)
		text, command string
	}{
		"lost key":               {change: func(*fixture) {}, text: bothCauses, command: "omen apply web"},
		"key used since":         {change: func(f *fixture) { f.web.LoginKey.UsedSince = true }, text: bothCauses},
		"violations are unknown": {change: func(f *fixture) { f.Keylime = nil }, text: bothCauses},
		"violation": {change: func(f *fixture) {
			violator := keylimestate.Host{Name: f.web.Name, Record: keylimestate.Record{Violation: new(keylimestate.Violation)}}
			f.Keylime = keylimestatus.NewAttestations(&keylimestate.Fleet{Hosts: []keylimestate.Host{violator}})
		}, text: bothCauses},
		"only the file has the key": {change: func(f *fixture) {
			f.web.LoginKey = nil
			f.file.Hosts[0].LoginKey = fleet.On
		}, text: "does not require the login key", command: runline.Apply().String()},
		"only the host remembers the key": {change: func(f *fixture) {
			f.web.LoginKey = nil
			f.raise("login-key", "warning")
		}, text: "no longer requires", command: runline.Apply().String()},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.web.LoginKey = &loginkey.Status{Public: "ed25519-aa", RefusedAt: f.Time}
			tc.change(f)
			r := Assess(f.Snapshot, f.file)
			if r.OK || len(r.Findings) != 1 {
				t.Fatalf("%q", describe(r))
			}
			if got := r.Findings[0]; !strings.Contains(got.Message, tc.text) || got.Command != tc.command {
				t.Errorf("%q", describe(r))
			}
		})
	}
}
