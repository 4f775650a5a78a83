// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"slices"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// A host that was broken into: stopped at once, and later let in again.
func TestQuarantine(t *testing.T) {
	f := server.New(t)
	web, other := f.Enrol("web", "nginx", "web.example.test", "www.example.test"), f.Enrol("other", "nginx", "www.example.test")
	own := web.Renew(fleettest.PKI, "web.nginx", "web.example.test")
	types(t, "", "quarantine", "web").ends(2, "web can no longer log in", "hint: use --yes")
	web.LogIn()
	types(t, "", "quarantine", "web", "--revoke", "--yes").ends(0, "tokens of web are refused", "(?m)^revoked: web.example.test, serial number "+own)
	if _, rule := web.Try(); rule != attest.RuleHostDisabled {
		t.Errorf("refused by %q", rule)
	}
	if revoked := f.Revoked(fleettest.PKI); !slices.Equal(revoked, []string{own}) {
		t.Errorf("revoked %q", revoked)
	}
	types(t, "", "enable", "web", "--yes").ends(0, "web can log in again", "(?m)^done$")
	other.LogIn()
	shared := web.Renew(fleettest.PKI, "web.nginx", "www.example.test")
	types(t, "", "quarantine", "web", "--revoke", "-y").ends(10, "not revoked: www.example.test may belong to other. If it does not: bao write pki_int/revoke serial_number="+shared)
	types(t, "", "quarantine", "nobody", "-y").ends(1, "host nobody does not exist")
}

// A host that leaves, and whose machine comes back later.
func TestRemove(t *testing.T) {
	f := server.New(t)
	web := f.Enrol("web", "nginx", "web.example.test")
	web.LogIn()
	types(t, "", "release").ends(0, "no TPM is banned")
	types(t, "", "remove", "web", "-y").ends(0, `(?s)web gets no more certificates for nginx.*its policy is deleted.*its TPM is banned.*its identity and its tokens are deleted`)
	types(t, "", "remove", "web", "-y").ends(1, "host web does not exist")
	types(t, "", "release").ends(0, string(web.ID)+" +web +deleted")
	types(t, "", "release", "web", "-y").ends(0, "may be enrolled again")
	types(t, "", "release", "web", "-y").ends(1, "hint: omen release lists them")
}

// A new board, by its TPM ID, and by the code of a machine that waits.
func TestReplace(t *testing.T) {
	f := server.New(t)
	f.Enrol("web", "nginx", "web.example.test")
	first, second := f.Host("web"), f.Host("web")
	types(t, "", "replace", "web", string(first.ID), "-y").ends(0, "(?m)^done$")
	first.LogIn()
	types(t, "", "replace", "web", string(first.ID)).ends(0, "nothing to do")
	types(t, "", "replace", "web", "web2", "-y").ends(1, "neither a TPM ID nor a code")
	types(t, "", "replace", "web", second.ID.Code().String(), "-y").ends(1, "0 machines with the code")
	f.Write(fleettest.Auth+"/role/"+fleettest.Role, map[string]any{"way_in": "pending"})
	if _, rule := second.Try(); rule != attest.RulePending {
		t.Fatalf("refused by %q", rule)
	}
	types(t, "", "replace", "web", second.ID.Code().String(), "-y").ends(0, "web is the machine with the TPM "+string(second.ID))
	second.LogIn()
}

// An update that was meant: shown, and accepted.
func TestPromote(t *testing.T) {
	f := server.New(t)
	f.Write(fleettest.Auth+"/role/"+fleettest.Role, map[string]any{"secure_boot": "monitor"})
	web := f.Enrol("web", "nginx", "web.example.test")
	types(t, "", "baseline", "promote", "web").ends(1, "there is no boot verdict for web yet")
	web.LogIn()
	types(t, "", "baseline", "promote", "web", "-y").ends(1, "has no baseline", "hint: choose one with --baseline")
	types(t, "", "baseline", "promote", "web", "--baseline", "fleet", "--for", "30d", "-y").ends(0, "baseline fleet accepts the current boot state of web")
	if f.Read(fleettest.Auth+"/baseline/fleet") == nil {
		t.Error("there is no baseline")
	}
}
