// SPDX-License-Identifier: Apache-2.0

//go:build long

package settings

import (
	"bytes"
	"maps"
	"slices"
	"testing"

	"funlab.casa/omen/internal/testutil/matrix"
)

func TestEverySettingHasAnEffect(t *testing.T) {
	e := startTestEnv(t)
	all := testsByKey()
	for _, key := range matrix.Sample(slices.Sorted(maps.Keys(all)), 3) {
		t.Run(key, func(t *testing.T) { all[key](e.newFixture(t)) })
	}
}

// TestSettingsInNonDefaultSetups covers the values whose effect depends on how OpenBao or the host is set up.
func TestSettingsInNonDefaultSetups(t *testing.T) {
	e := startTestEnv(t)
	for name, test := range map[string]func(*fixture){
		"trust with an unconstrained root": testTrustAnyName,
		"login_key by default":             testDefaultLoginKey,
		"login_key of a cloned disk":       testClonedLoginKey,
		"login_key without SSH":            testLoginKeyWithoutSSH,
		"login_key through a host's life":  testLoginKeyThroughHostsLife,
		"login_key with a new TPM":         testNewTPMWaitsForLoginKey,
		"require_attestation by approval":  testRequirementPrecedesApprovedHost,
		"ttl in agent.toml":                testAgentTTLOverridesFleet,
		"ttl with names in agent.toml":     testTTLWithExplicitCommonName,
		"ttl of a manually created role":   testManualRole,
		"ttl above the maximum of a mount": testTTLAboveMountMaximum,
		"ttl beyond the expiry of the CA":  testTTLBeyondCAExpiry,
	} {
		t.Run(name, func(t *testing.T) { test(e.newFixture(t)) })
	}
}

func TestHostMovesToAnotherNamespaceOnlyOnRequest(t *testing.T) {
	e := startTestEnv(t)
	staging, production := e.newFixture(t), e.newFixture(t)
	staging.initialize()
	production.initialize()
	h := staging.newHost()
	staging.apply(h.fleetTable())
	before := h.certificate()
	for _, args := range []string{"", "--force", h.Name} {
		production.wantContains(production.runAsOperator(exitOther, "omen apply --yes "+args), "refusing to move")
	}
	if !h.certificate().Equal(before) {
		t.Error("a refused move has changed the certificate")
	}
	production.apply(h.fleetTable(), "--force", h.Name)
	if bytes.Equal(h.certificate().AuthorityKeyId, before.AuthorityKeyId) {
		t.Error("the host still has a certificate from the first namespace")
	}
}
