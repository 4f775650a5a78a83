// SPDX-License-Identifier: Apache-2.0

//go:build long

package breakage

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/testnet"
)

// TestListenerMovesToAnotherCA follows the documented steps. No renewal may fail on the way.
func TestListenerMovesToAnotherCA(t *testing.T) {
	s := newSite(t)
	pinned := func() int {
		return strings.Count(s.runOnWeb("cat /etc/omen-agent/joined/openbao-ca.pem").Stdout, "BEGIN")
	}
	s.newListenerCA("next", 3650)
	s.expect("omen init --listener-ca next.pem", 0, `hosts will trust the listener CA "next"`, "omen apply")
	s.expect("omen init --output json", 0, `"steps_done": 0`)

	s.mustOnWeb("omen-agent renew")
	if pinned() != 1 {
		t.Fatal("the host has taken a listener CA on OpenBao's word")
	}
	s.expect("omen status", 10, `has not received the listener CA "next"`)
	s.expect("omen apply --wait 10m", 0)
	s.wantRenewal()

	s.switchListener("next", baoName, 90)
	s.wantRenewal()

	s.expect("omen init --listener-ca next.pem", 0, "hosts will no longer trust the listener CA")
	s.sh("omen apply")
	s.wantRenewal()
	if pinned() != 1 {
		t.Error("the host still trusts the old listener CA")
	}

	s.expect("omen init --listener-ca listener.crt", 1, "is not a CA")
	s.expect("omen init --listener-ca fleet.toml", 1, "--listener-ca")
	s.newListenerCA("short", 10)
	s.sh("omen init --listener-ca short.pem && omen apply")
	s.switchListener("short", baoName, 90)
	s.expect("omen status", 10, `The listener CA "short" expires in 9d`, "omen init --listener-ca FILE and omen apply")
	s.expect("omen audit", 0, "listener, expires at")
}

// A listener that has switched too early cuts off the hosts that lack its CA.
func TestListenerSwitchesBeforeHostsHaveItsCA(t *testing.T) {
	s := newSite(t)
	s.newListenerCA("next", 3650)
	s.sh("omen init --listener-ca next.pem")
	s.switchListener("next", baoName, 90)
	s.expect("omen status", 10, "a CA that some hosts have not received", "Run: omen apply")
	s.expect("omen hosts --problems", 10, "web  The listener certificate")
	s.sh("omen apply")
	s.wantRenewal()
}

// Messages name the source of the address that fails.
func TestOpenBaoIsRenamed(t *testing.T) {
	s := newSite(t)
	const address = "https://" + testnet.SpireIP + ":8200"
	s.newListenerCA("next", 3650)
	s.sh("omen init --listener-ca next.pem && omen apply")
	s.switchListener("next", "other.example.test", 90)
	s.sh("echo export BAO_ADDR=" + address + " >>.profile && sed -i 's|" + testnet.BaoAddress + "|" + address + "|' fleet.toml")

	s.expect("omen status", 10, "is not valid for "+baoName, "omen init --address")
	s.expect("omen init", 4, "from the fleet's join document", "omen init --address")
	s.expect("omen plan", 2, "omen init --address "+address)
	s.sh("omen init --address " + address + " && omen apply")
	s.awaitNextSecond() // the login settings have just changed
	s.wantRenewal()
}
