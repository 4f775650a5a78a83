// SPDX-License-Identifier: Apache-2.0

package pkirole

import (
	"maps"
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/fleettest"
)

var server *fleettest.Server

func TestMain(m *testing.M) { os.Exit(fleettest.Main(m, &server)) }

// TestRoleAgreesWithOpenBao compares the predictions of AllowsName with the names that a real
// OpenBao server signs.
func TestRoleAgreesWithOpenBao(t *testing.T) {
	f := server.NewFleet(t)
	names := []string{"web3.example.test", "www.web3.example.test", "web4.example.test", "localhost", "10.0.0.3", "10.0.0.4", "fd00::3"}
	baseFields := map[string]any{"allowed_domains": "web3.example.test", "allow_bare_domains": true, "allow_localhost": false, "allow_ip_sans": false, "key_type": "ec", "require_cn": false}
	for caseName, tc := range map[string]struct {
		overrides map[string]any
		wantBroad bool
	}{
		"one name":                      {nil, false},
		"OpenBao's defaults":            {map[string]any{"allow_localhost": true, "allow_ip_sans": true}, true},
		"subdomains":                    {map[string]any{"allow_subdomains": true}, true},
		"only subdomains":               {map[string]any{"allow_subdomains": true, "allow_bare_domains": false}, true},
		"any name":                      {map[string]any{"allow_any_name": true}, true},
		"a pattern":                     {map[string]any{"allow_glob_domains": true, "allowed_domains": "web*.example.test"}, true},
		"a pattern with two wildcards":  {map[string]any{"allow_glob_domains": true, "allowed_domains": "w*3.*.test"}, true},
		"a pattern with globs disabled": {map[string]any{"allowed_domains": "web*.example.test"}, false},
		"a single address":              {map[string]any{"allow_ip_sans": true, "allowed_ip_sans_cidr": "10.0.0.3/32"}, false},
		"a network":                     {map[string]any{"allow_ip_sans": true, "allowed_ip_sans_cidr": "10.0.0.0/24,fd00::3/128"}, true},
		"only wildcard certificates":    {map[string]any{"allow_wildcard_certificates": true}, false},
		"upper case":                    {map[string]any{"allowed_domains": "WEB3.example.test"}, false},
	} {
		fields := maps.Clone(baseFields)
		maps.Copy(fields, tc.overrides)
		f.Write(fleettest.PKIPath+"/roles/r", fields)
		r, err := ParseRole(fleettest.PKIPath, "r", f.Read(fleettest.PKIPath+"/roles/r"))
		if err != nil {
			t.Fatal(err)
		}
		if wantBroad := r.BroadGrants(); len(wantBroad) > 0 != tc.wantBroad {
			t.Errorf("%s: BroadGrants returned %q", caseName, wantBroad)
		}
		for _, name := range names {
			if got, want := r.AllowsName(name), f.CanSign("r", name); got != want {
				t.Errorf("%s: %s allowed: got %t, but OpenBao has %t", caseName, name, got, want)
			}
		}
	}
}
