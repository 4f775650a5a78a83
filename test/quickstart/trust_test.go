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

// storeFiles lists what the system's trust store has, with the content.
const storeFiles = "find /etc/ssl/certs /usr/local/share/ca-certificates ! -type d | sort | xargs sha256sum"

// TestTrustAndSecrets types the end of Get started. Then the hosts get a secret, follow a replacement
// of the CA, and give up both words again.
func TestTrustAndSecrets(t *testing.T) {
	runtime.LockOSThread() // the machines end with this thread
	tools, err := testnet.FindTools()
	must.OK(t, err)
	layBridge(t)
	private, public := keyPair(t)
	bao, web3, web4 := newServer(t, tools, private), newWeb(t, tools, "web3", public), newWeb(t, tools, "web4", public)
	web5 := newWeb(t, tools, "web5", public)
	bao.types("ssh-keyscan -t ed25519 web3 web4 web5 >.ssh/known_hosts")
	readme, _ := screens(t, tools.Module)
	playHour(bao, readme)

	before := web4.types(storeFiles)
	web4.says("60", curl, "certificate")
	machines := map[string]*machine{"bao": bao, "web4": web4}
	for _, e := range lastScreen(t, tools.Module) {
		machines[e.Host].answersYes(e.Command)
	}
	bao.types(allIsWell)
	bao.says("0", "omen ca", "web3, web4")

	for _, step := range [][2]string{{`"any name"`, "trust-any-name"}, {"true", "trust"}} {
		bao.types("sed -i 's/^trust = .*/trust = " + step[0] + "/' fleet.toml")
		bao.says("10", "omen plan", "adds the root to the system trust store")
		bao.types("omen apply --yes --wait 3m")
		web4.says("0", "grep '^profile.*trust' /etc/omen-agent/agent.toml", `^profile = "`+step[1]+`"\s*$`)
	}

	bao.types(`sed -i 's/^\[defaults\]/[host.web5]\n&/' fleet.toml`) // it has no program, and so no certificate
	bao.types("omen apply --yes --package omen-agent_*.deb --wait 3m")
	web5.types(curl)

	giveSecret(bao, web3, web4, web5)
	replaceCA(bao, web3, web4, web5)

	bao.types("sed -i '/^secrets/d; s/^trust = true/trust = false/' fleet.toml")
	bao.says("0", "omen apply --yes --wait 3m", "web3 may still read the secret restic")
	web5.says("0", "! "+curl+" && cat "+password, "shared$")
	bao.types("omen remove web5 --yes && sed -i /host.web5/d fleet.toml")
	web5.says("3", "omen-agent secrets")
	web5.types("! test -e " + password)
	web4.says("60", curl, "certificate")
	if after := web4.types(storeFiles); after != before {
		t.Errorf("the trust store before:\n%s\nand after:\n%s", before, after)
	}
	bao.says("0", "omen apply --yes --prune --wait 3m", "may no longer read the secret restic")
	web3.types("! test -e " + password + " && ! grep -e secret -e trust /etc/omen-agent/agent.toml")
	bao.types(allIsWell)
}

const (
	curl     = "curl https://web3.example.test"
	password = "/run/omen-agent/secrets/restic/password"
)

// lastScreen returns the commands that Get started ends with.
func lastScreen(t *testing.T, module string) []mdtest.Exchange {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(module, "docs/get-started.md"))
	must.OK(t, err)
	blocks := mdtest.Blocks(string(text))
	screen, err := mdtest.Exchanges(blocks[len(blocks)-1].Text)
	if must.OK(t, err); screen[len(screen)-1].Command != curl {
		t.Fatalf("the page ends with %q", screen)
	}
	return screen
}

// giveSecret gives one host a value of its own, and the others the shared one.
func giveSecret(bao, web3, web4, web5 *machine) {
	bao.t.Helper()
	bao.types(`echo 'secrets = ["restic"]' >>fleet.toml`)
	bao.types(bao.says("2", "omen apply --yes", "no KV mount at kv/: (.*)$"))
	put := bao.says("0", "omen apply --yes", "! web3  has no value for the secret restic yet: (.*)$")
	bao.types(strings.Replace(put, "KEY=VALUE", "password=own", 1) + " && bao kv put kv/shared/restic password=shared")
	fetch := bao.says("0", "omen plan", "! web3, web4, web5  has not fetched the secret restic: .* by (omen-agent secrets) there")
	web3.says("0", fetch+" && cat "+password, "own$")
	web4.says("0", fetch+" && cat "+password, "shared$")
	web5.types(fetch)
	bao.types(allIsWell)

	bao.types("systemctl kill -s STOP openbao")
	must.OK(bao.t, web3.Cut())
	web3.boot()
	web3.says("0", "timeout 120 sh -c 'until cat "+password+"; do sleep 0.2; done'", "own$")
	bao.types("systemctl kill -s CONT openbao")
}

// replaceCA has the hosts renew after each step, where they would take a day.
func replaceCA(bao, web3, web4, web5 *machine) {
	bao.t.Helper()
	old := bao.types("omen ca --pem")
	step := func(code string) {
		bao.says(code, "omen ca replace --yes")
		bao.says("0", "omen plan", "nothing to do")
		for _, web := range []*machine{web3, web4, web5} {
			web.types("omen-agent renew && omen-agent report")
			web4.types(curl)
			web5.types(curl)
		}
	}
	step("10")
	bao.types("bao list -format=yaml pki_int/certs | tr -d '\"' | cut -c3- >old")
	step("10")
	bao.types("for serial in $(cat old); do bao write pki_int/revoke serial_number=$serial; done") // else they last for a day
	step("0")
	now := bao.types("omen ca --pem")
	if strings.Contains(now, old) {
		bao.t.Fatalf("the old root is still there:\n%s", bao.types("omen ca"))
	}
	serves(bao.t, now, "web3", "web3.example.test")
	web4.says("0", "cat /usr/local/share/ca-certificates/omen-* | grep -c BEGIN", "^1$")
}
