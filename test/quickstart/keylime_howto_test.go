// SPDX-License-Identifier: Apache-2.0

//go:build keylimeagent

package quickstart

import "testing"

// TestKeylimeAndQuarantineGuides follows the Keylime guide from two fresh hosts to an attested
// agent, and then the guide to automatic quarantine.
func TestKeylimeAndQuarantineGuides(t *testing.T) {
	e := newKeylimeEnvWithoutAgent(t)
	n := e.addNodeWithoutOmen("node1")
	e.WriteFile("/mnt/image/usr/bin/true", fileContent("/usr/bin/true"))
	e.mustRun("chmod +x /mnt/image/usr/bin/true")
	// A container must not load an IMA policy into this machine's kernel. The VM tests load it.
	n.mustRun("systemctl mask omen-ima-policy.service")
	steps := []string{"1. Create the CAs", "2. Describe your hosts", "3. Apply the file", "4. Check whether a host is attested"}
	e.runPage(n, page{path: "docs/keylime.md#set-up-keylime-with-omen", sections: steps})
	e.runPage(n, page{path: namedPolicyGuide, sections: []string{"Measure programs", "Add a runtime policy"}, events: map[string]func(*pageRun){
		"reboot": func(*pageRun) {
			n.powerOff()
			n.powerOn()
		},
	}})
	uuid := n.uuid()
	e.waitForAttestations(uuid)
	e.expect(0, "omen hosts", `^node1 .* attested +checked$`)
	e.waitForNoProblems()

	e.pollFaster()
	e.runPage(n, page{path: "docs/keylime.md#quarantine-hosts-that-fail-keylime-attestation", events: map[string]func(*pageRun){
		"violation": func(*pageRun) {
			n.violatePolicy()
			e.waitForViolation(uuid)
			e.waitForHostState(n, "quarantined")
		},
		"reboot": func(*pageRun) {
			n.powerOff()
			n.powerOn()
		},
	}})
	e.waitForAttestations(uuid)
	e.wantNotQuarantined(n)
	e.waitForNoProblems()
}
