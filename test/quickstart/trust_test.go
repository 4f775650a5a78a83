// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/mdtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// hashTrustStoreCommand prints the path and checksum of each file in the system trust store.
const hashTrustStoreCommand = "find /etc/ssl/certs /usr/local/share/ca-certificates ! -type d | sort | xargs sha256sum"

// TestTrustStoreAndSecretsLifecycle runs the last console session of docs/get-started.md, which
// adds the root to the hosts' trust stores. It then distributes a secret, rotates the CA, and
// finally removes trust and secrets from the fleet file again.
func TestTrustStoreAndSecretsLifecycle(t *testing.T) {
	runtime.LockOSThread() // the containers are killed when this thread exits
	tools, err := testnet.FindTools()
	must.OK(t, err)
	createBridge(t)
	private, public := newSSHKeyPair(t)
	bao := startServer(t, tools, private)
	web3 := startWebHost(t, tools, "web3", public)
	web4 := startWebHost(t, tools, "web4", public)
	web5 := startWebHost(t, tools, "web5", public)
	bao.mustRun("ssh-keyscan -t ed25519 web3 web4 web5 >.ssh/known_hosts")
	readme, _ := readmeSessions(t, tools.Module)
	runQuickStart(bao, readme)

	before := web4.mustRun(hashTrustStoreCommand)
	web4.runAndMatch("60", curlWeb3Command, "certificate")
	machines := map[string]*debianHost{"bao": bao, "web4": web4}
	for _, exchange := range lastTutorialSession(t, tools.Module) {
		machines[exchange.Host].runWithConfirmation(exchange.Command)
	}
	bao.mustRun(fleetHealthCommand)
	bao.runAndMatch("0", "omen ca", "web3, web4")

	for _, step := range [][2]string{{`"any name"`, "trust-any-name"}, {"true", "trust"}} {
		bao.mustRun("sed -i 's/^trust = .*/trust = " + step[0] + "/' fleet.toml")
		bao.runAndMatch("10", "omen plan", "adds the root to the system trust store")
		bao.mustRun("omen apply --yes --wait 3m")
		web4.runAndMatch("0", "grep '^profile.*trust' /etc/omen-agent/agent.toml", `^profile = "`+step[1]+`"\s*$`)
	}

	bao.mustRun(`sed -i 's/^\[defaults\]/[host.web5]\n&/' fleet.toml`) // host web5 has no profile and thus no certificate
	bao.mustRun("omen apply --yes --package omen-agent_*.deb --wait 3m")
	web5.mustRun(curlWeb3Command)

	distributeSecret(bao, web3, web4, web5)
	replaceCA(bao, web3, web4, web5)

	bao.mustRun("sed -i '/^secrets/d; s/^trust = true/trust = false/' fleet.toml")
	bao.runAndMatch("0", "omen apply --yes --wait 3m", "web3 may still read the secret restic")
	web5.runAndMatch("0", "! "+curlWeb3Command+" && cat "+passwordFile, "shared$")
	bao.mustRun("omen remove web5 --yes && sed -i /host.web5/d fleet.toml")
	web5.runAndMatch("3", "omen-agent secrets")
	web5.mustRun("! test -e " + passwordFile)
	web4.runAndMatch("60", curlWeb3Command, "certificate")
	if after := web4.mustRun(hashTrustStoreCommand); after != before {
		t.Errorf("the trust store before:\n%s\nand after:\n%s", before, after)
	}
	bao.runAndMatch("0", "omen apply --yes --prune --wait 3m", "may no longer read the secret restic")
	web3.mustRun("! test -e " + passwordFile + " && ! grep -e secret -e trust /etc/omen-agent/agent.toml")
	bao.mustRun(fleetHealthCommand)
}

const (
	curlWeb3Command = "curl https://web3.example.test"
	passwordFile    = "/run/omen-agent/secrets/restic/password"
)

// lastTutorialSession returns the last console session of docs/get-started.md.
func lastTutorialSession(t *testing.T, module string) []mdtest.Exchange {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(module, "docs/get-started.md"))
	must.OK(t, err)
	blocks := mdtest.ParseBlocks(string(text))
	session, err := mdtest.ParseExchanges(blocks[len(blocks)-1].Text)
	must.OK(t, err)
	if session[len(session)-1].Command != curlWeb3Command {
		t.Fatalf("the document ends with %q", session)
	}
	return session
}

// distributeSecret stores a host-specific value for host web3 and a shared value for the other
// hosts. It checks that each host receives the right value.
func distributeSecret(bao, web3, web4, web5 *debianHost) {
	bao.t.Helper()
	bao.mustRun(`echo 'secrets = ["restic"]' >>fleet.toml`)
	bao.mustRun(bao.runAndMatch("2", "omen apply --yes", "no KV mount at kv/: (.*)$"))
	put := bao.runAndMatch("0", "omen apply --yes", "! web3  has no value for the secret restic yet: (.*)$")
	bao.mustRun(strings.Replace(put, "KEY=VALUE", "password=own", 1) + " && bao kv put kv/shared/restic password=shared")
	fetch := bao.runAndMatch("0", "omen plan", "! web3, web4, web5  has not fetched the secret restic: .* by (omen-agent secrets) there")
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
