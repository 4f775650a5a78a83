// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// hashTrustStoreCommand prints the path and checksum of each file in the system trust store.
const hashTrustStoreCommand = "find /etc/ssl/certs /usr/local/share/ca-certificates ! -type d | sort | xargs sha256sum"

// TestTrustStoreAndSecretsLifecycle follows docs/cas.md, which adds the root to the hosts'
// trust stores. It then distributes a secret, rotates the CA, and finally removes trust and secrets
// from the fleet file again.
func TestTrustStoreAndSecretsLifecycle(t *testing.T) {
	f := startFleet(t)
	bao, web3, web4 := f.bao, f.web3, f.web4
	web5 := f.startHost(t, "web5")

	before := web4.mustRun(hashTrustStoreCommand)
	web4.runAndMatch("60", curlWeb3Command, "certificate")
	bao.runAndMatch("60", curlWeb3Command, "certificate")
	f.run(t, page{path: "docs/cas.md#make-clients-trust-your-certificates"})
	bao.mustRun(fleetHealthCommand)
	bao.runAndMatch("0", "omen ca", "web3, web4")

	for _, step := range [][2]string{{`"any name"`, "trust-any-name"}, {"true", "trust"}} {
		bao.mustRun("sed -i 's/^trust = .*/trust = " + step[0] + "/' fleet.toml")
		bao.runAndMatch("10", "omen plan", "add the root CA to the system trust store")
		bao.mustRun("omen apply --yes --wait 3m")
		web4.runAndMatch("0", "grep '^profile.*trust' /etc/omen-agent/agent.toml", `^profile = "`+step[1]+`"\s*$`)
	}

	bao.mustRun(`sed -i 's/^\[defaults\]/[host.web5]\n&/' fleet.toml`) // host web5 has no profile and thus no certificate
	bao.mustRun("omen apply --yes --package omen-agent_*.deb --wait 3m")
	web5.mustRun(curlWeb3Command)

	distributeSecret(bao, web3, web4, web5)
	replaceCA(bao, web3, web4, web5)

	bao.mustRun("sed -i '/^secrets/d; s/^trust = true/trust = false/' fleet.toml")
	bao.runAndMatch("0", "omen apply --yes --wait 3m", "web3 still has permission to read the secret restic")
	web5.runAndMatch("0", "! "+curlWeb3Command+" && cat "+passwordFile, "shared$")
	bao.mustRun("omen remove web5 --yes && sed -i /host.web5/d fleet.toml")
	web5.runAndMatch("3", "omen-agent secrets")
	web5.mustRun("! test -e " + passwordFile)
	web4.runAndMatch("60", curlWeb3Command, "certificate")
	if after := web4.mustRun(hashTrustStoreCommand); after != before {
		t.Errorf("the trust store before:\n%s\nand after:\n%s", before, after)
	}
	bao.runAndMatch("0", "omen apply --yes --prune --wait 3m", "remove the permission to read the secret restic")
	web3.mustRun("! test -e " + passwordFile + " && ! grep -e secret -e trust /etc/omen-agent/agent.toml")
	bao.mustRun(fleetHealthCommand)
}

const (
	curlWeb3Command = "curl https://web3.example.test"
	passwordFile    = "/run/omen-agent/secrets/restic/password"
)

// distributeSecret stores a host-specific value for host web3 and a shared value for the other
// hosts. It checks that each host receives the right value.
func distributeSecret(bao, web3, web4, web5 *debianHost) {
	bao.t.Helper()
	bao.mustRun(`echo 'secrets = ["restic"]' >>fleet.toml`)
	bao.runAndMatch("2", "omen apply --yes", "no KV mount at kv/")
	bao.mustRun("bao secrets enable -path=kv kv-v2")
	path := bao.runAndMatch("0", "omen apply --yes", `! web3  the secret restic has no value yet\n  hint: the host reads it from (\S+),`)
	bao.mustRun("bao kv put " + path + " password=own && bao kv put kv/shared/restic password=shared")
	fetch := bao.runAndMatch("0", "omen plan", `! web3, web4, web5  the host has not fetched the secret restic\n  hint: .* run "(omen-agent secrets)" on the host`)
	web3.runAndMatch("0", fetch+" && cat "+passwordFile, "own$")
	web4.runAndMatch("0", fetch+" && cat "+passwordFile, "shared$")
	web5.mustRun(fetch)
	bao.mustRun(fleetHealthCommand)

	bao.mustRun("systemctl kill -s STOP openbao")
	must.OK(bao.t, web3.PowerOff())
	web3.boot()
	web3.runAndMatch("0", "timeout 120 sh -c 'until cat "+passwordFile+"; do sleep 0.2; done'", "own$")
	bao.mustRun("systemctl kill -s CONT openbao")
}

// replaceCA runs all stages of "omen ca replace". It renews on each host after each stage, instead
// of waiting a day for the hosts to do so.
func replaceCA(bao, web3, web4, web5 *debianHost) {
	bao.t.Helper()
	oldRoots := bao.mustRun("omen ca --pem")
	step := func(code string) {
		bao.runAndMatch(code, "omen ca replace --yes")
		bao.runAndMatch("0", "omen plan", "nothing to do")
		for _, web := range []*debianHost{web3, web4, web5} {
			web.mustRun("omen-agent renew && omen-agent report")
			web4.mustRun(curlWeb3Command)
			web5.mustRun(curlWeb3Command)
		}
	}
	step("10")
	bao.mustRun("bao list -format=yaml pki_int/certs | tr -d '\"' | cut -c3- >old")
	step("10")
	// Revoke the old certificates instead of waiting a day for them to expire.
	bao.mustRun("for serial in $(cat old); do bao write pki_int/revoke serial_number=$serial; done")
	step("0")
	newRoots := bao.mustRun("omen ca --pem")
	if strings.Contains(newRoots, oldRoots) {
		bao.t.Fatalf("the old root is still there:\n%s", bao.mustRun("omen ca"))
	}
	wantServed(bao.t, newRoots, "web3", "web3.example.test")
	web4.runAndMatch("0", "cat /usr/local/share/ca-certificates/omen-* | grep -c BEGIN", "^1$")
}
