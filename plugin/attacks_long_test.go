// SPDX-License-Identifier: Apache-2.0

//go:build long

package plugin

import (
	"testing"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

func TestAttacksOnOtherRoles(t *testing.T) {
	runAttacks(t, attackTarget{"pinned AK", "plain", true}, attackTarget{"always activated", "always", false})
}

// TestAttacksAgainstOpenBao runs the attacks against a real OpenBao over HTTP.
func TestAttacksAgainstOpenBao(t *testing.T) {
	vendor, err := attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	s := startBao(t)
	must.OK(t, s.root.Sys().EnableAuthWithOptions("tpm", &api.EnableAuthOptions{Type: pluginName}))
	setting := setUpAttackTarget(vendor, "logged", func(path string, data map[string]any) { s.write("auth/tpm/"+path, data) })
	setting.Pinned = true
	// The dev server does not use TLS, so the client needs no CA certificate.
	setting.Server, err = attacker.NewHTTP(s.root.Address(), "", "auth/tpm", []byte(vendor.PEM()))
	must.OK(t, err)
	for _, a := range attacker.Attacks() {
		if !a.Applies(setting) {
			continue
		}
		t.Run(a.Name, func(t *testing.T) {
			scene, err := setting.Open(t.Context())
			must.OK(t, err)
			must.OK(t, a.Run(t.Context(), scene))
		})
	}
}
