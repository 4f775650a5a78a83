// SPDX-License-Identifier: Apache-2.0

//go:build long

package breakage

import (
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/testnet"
)

// TestListenerMovesToAnotherCA follows the documented steps, and checks that renewals succeed after
// each step.
func TestListenerMovesToAnotherCA(t *testing.T) {
	e := newTestEnv(t)
	countTrustedCAs := func() int {
		return strings.Count(e.runOnWeb("cat /etc/omen-agent/joined/openbao-ca.pem").Stdout, "BEGIN")
	}
	oldJoin := e.run("omen join-command nginx tenant").Stdout
	e.newListenerCA("next", 3650)
	e.expect("omen init --listener-ca next.pem", 0, `hosts will trust the listener CA "next"`, "omen apply")
	e.expect("omen init --output json", 0, `"steps_done": 0`)

	e.mustRunOnWeb("omen-agent renew")
	if countTrustedCAs() != 1 {
		t.Fatal("the host trusts a listener CA only because OpenBao published it")
	}
	e.expect("omen status", 10, `has not received the listener CA "next"`)
	e.expect("omen apply --wait 10m", 0)
	e.wantRenewal()

	e.wantOnWeb(oldJoin, false, `lacks the newer listener CA "next"`)
	transitionJoin := e.run("omen join-command nginx tenant").Stdout

	e.switchListener("next", baoName, 90)
	e.wantRenewal()

	e.expect("omen init --listener-ca next.pem", 0, "hosts will no longer trust the listener CA")
	e.expect("omen status", 10, "still trusts the withdrawn listener CA")
	e.mustRun("omen apply")
	output := e.wantOnWeb(transitionJoin, false, "was withdrawn from this host")
	e.mustRunOnWeb(strings.TrimSpace(transitionJoin) + " " + regexp.MustCompile(`--trust-root \w+`).FindString(output))
	e.mustRunOnWeb("omen-agent report")
	e.mustRun("omen apply " + regexp.MustCompile(`--trust-root \w+`).FindString(e.run("omen apply").Stderr))
	e.wantRenewal()
	if countTrustedCAs() != 1 {
		t.Error("the host still trusts the old listener CA")
	}

	e.expect("omen init --listener-ca listener.crt", 1, "is not a CA")
	e.expect("omen init --listener-ca fleet.toml", 1, "--listener-ca")
	e.newListenerCA("short", 10)
	e.mustRun("omen init --listener-ca short.pem && omen apply")
	e.switchListener("short", baoName, 90)
	e.expect("omen status", 10, `The listener CA "short" expires in 9d`, `"omen init --listener-ca FILE", and run "omen apply"`)
	e.expect("omen audit", 0, "listener, expires at")
}

// If OpenBao's listener switches to a new CA too early, hosts that do not trust that CA yet cannot
// connect.
func TestPrematureListenerCASwitch(t *testing.T) {
	e := newTestEnv(t)
	e.newListenerCA("next", 3650)
	e.mustRun("omen init --listener-ca next.pem")
	e.switchListener("next", baoName, 90)
	e.expect("omen status", 10, "a CA that some hosts have not received", "Run: omen apply")
	e.expect("omen hosts --problems", 10, "web  The listener certificate")
	e.mustRun("omen apply")
	e.wantRenewal()
}

// TestRenamedOpenBaoIsDiagnosed checks that error messages say where the failing address is
// configured.
func TestRenamedOpenBaoIsDiagnosed(t *testing.T) {
	e := newTestEnv(t)
	const address = "https://" + testnet.SpireIP + ":8200"
	e.newListenerCA("next", 3650)
	e.mustRun("omen init --listener-ca next.pem && omen apply")
	e.switchListener("next", "other.example.test", 90)
	e.mustRun("echo export BAO_ADDR=" + address + " >>.profile && sed -i 's|" + testnet.BaoAddress + "|" + address + "|' fleet.toml")

	e.expect("omen status", 10, "is not valid for "+baoName, "omen init --address")
	e.expect("omen init", 4, "from the fleet's join document", "omen init --address")
	e.expect("omen plan", 2, "server "+address, "omen init --address")
	e.mustRun("omen init --address " + address + " && omen apply")
	// Wait, because "omen status" ignores a login in the same second as the change.
	e.waitForNextSecond()
	e.wantRenewal()
}
