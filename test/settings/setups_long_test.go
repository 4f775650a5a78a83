// SPDX-License-Identifier: Apache-2.0

//go:build long

package settings

import (
	"fmt"
	"time"
)

func testTrustAnyName(f *fixture) {
	f.initialize("--pki", "pki_int")
	h := f.newHost()
	f.wantInvalid(h.fleetTable()+"trust = true", "may sign for any name")

	f.apply(h.fleetTable() + `trust = "any name"`)
	h.wantTrusted(true)
}

func testAgentTTLOverridesFleet(f *fixture) {
	f.initialize()
	h := f.newHost()
	f.apply(h.fleetTable() + `ttl = "7d"`)
	h.run(0, `sed -i '/^profile/a ttl = "24h"' /etc/omen-agent/agent.toml && omen-agent renew`)
	h.wantLifetime("24h")
}

func testTTLWithExplicitCommonName(f *fixture) {
	f.initialize()
	h := f.newHost()
	f.apply(h.fleetTable())
	h.run(0, fmt.Sprintf(`sed -i '/^profile/a common_name = %q\nrole = "%s.nginx"' /etc/omen-agent/agent.toml`, h.FQDN(), h.Name))
	f.apply(h.fleetTable() + `ttl = "7d"`)
	h.run(0, "omen-agent renew")
	h.wantLifetime("168h")
}

// testManualRole sets a long lifetime directly in a PKI role instead of in fleet.toml. The agent
// must treat that lifetime only as an upper limit.
func testManualRole(f *fixture) {
	f.initialize()
	h := f.newHost()
	f.apply(h.fleetTable())
	for _, fields := range []string{"ttl=720h max_ttl=720h", "ttl=0 max_ttl=0"} {
		f.runAsOperator(0, "bao patch pki_int/roles/"+h.Name+".nginx "+fields)
		h.run(0, "omen-agent renew")
		h.wantLifetime("24h")
	}
}

// testTTLAboveMountMaximum sets a ttl above the PKI mount's maximum. That works because a role's
// max_ttl overrides that of its mount.
func testTTLAboveMountMaximum(f *fixture) {
	f.initialize()
	f.runAsOperator(0, "bao secrets tune -default-lease-ttl=48h -max-lease-ttl=48h pki_int")
	h := f.newHost()
	f.apply(h.fleetTable() + `ttl = "7d"`)
	h.wantLifetime("168h")
}

func testTTLBeyondCAExpiry(f *fixture) {
	f.runAsOperator(0, "bao secrets enable -path=short pki && bao write short/root/generate/internal common_name=Short key_type=ec ttl=240h")
	f.initialize("--pki", "short")
	h := f.newHost()
	f.wantContains(f.apply(h.fleetTable()+`ttl = "30d"`), "cannot be valid for 720h")
	if left := time.Until(h.certificate().NotAfter); left < 239*time.Hour || left > 240*time.Hour {
		f.Errorf("the certificate expires in %s, want it to expire with the CA", left)
	}

	f.runAsOperator(0, "bao patch short/issuer/default leaf_not_after_behavior=err")
	h.run(0, "omen-agent renew")
	h.wantLifetime("24h")
}
