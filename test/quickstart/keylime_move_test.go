// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"fmt"
	"testing"
)

// movedFleet has Keylime's servers on the first host, and an empty table for the second.
const movedFleet = `server = "https://bao.example.test:8200"

[host.%[1]s]
verifier  = ["%[1]s.example.test"]
registrar = ["%[1]s.example.test"]
tenant    = ["%[1]s.example.test"]

[host.%[2]s]

[host.node1]
agent  = ["node1.example.test"]
attest = "base"
`

// TestKeylimeServersMove follows "Move Keylime's servers to another host" up to its check, and then its
// rollback. The servers run on their hosts, without containers.
func TestKeylimeServersMove(t *testing.T) {
	e := newKeylimeEnv(t)
	site := &scriptSite{keylimeEnv: e}
	site.addAgentHost()
	site.node.WriteFile("/etc/systemd/system/keylime_agent.service.d/retry.conf", agentRetryDropIn)
	site.node.mustRun("systemctl daemon-reload")
	target := e.bootNode("node2")
	target.mustRun("systemd-tmpfiles --create keylime.conf && dpkg --install packages/omen-agent_*_amd64.deb packages/omen_*_amd64.deb")
	for _, h := range []*debianHost{e.debianHost, target.debianHost} {
		(&keylimeEnv{debianHost: h}).pollFaster()
	}
	e.mustRun("omen init --yes --keylime --virtual-roots vendor.pem")
	e.WriteFile("/root/fleet.toml", fmt.Sprintf(movedFleet, "bao", "node2"))
	e.wantNewestErrorOfVerifier()
	e.mustRun("omen apply --yes --package omen-agent_*_amd64.deb")
	e.mustRun("keylime_tenant -c addruntimepolicy --runtime-policy-name base --runtime-policy policy.json && omen apply --yes --wait 5m")
	uuid := e.mustRun(verifierAgentCommand + " | grep -oE '[0-9a-f-]{36,}'")
	move := func(from, to *debianHost, between func()) {
		t.Helper()
		e.WriteFile("/root/fleet.toml", fmt.Sprintf(movedFleet, to.name, from.name))
		e.expect(0, "omen apply --yes")
		between()
		e.expect(0, "omen apply --yes --wait 5m")
		runPage(t, e.tools.Module, page{path: checkGuide, values: map[string]string{"UUID": uuid}}, to.actingAs("keylime"))
		e.waitForOutput("omen host node1", `attested by Keylime \(policy "base"\)`)
	}

	e.exportPolicies(e.debianHost)
	e.mustRun("scp -r policies node2:")
	move(e.debianHost, target.debianHost, func() {
		e.waitForKeylimeState(site.node, "deleted")
		e.importPolicies(target.debianHost)
	})
	move(target.debianHost, e.debianHost, func() {})
}

// wantNewestErrorOfVerifier gives root the verifier's database. The traceback is longer than what omen-agent reads.
func (e *keylimeEnv) wantNewestErrorOfVerifier() {
	e.mustRun("install -m 0600 /dev/null /var/lib/keylime/cv_data.sqlite")
	e.expect(1, "omen apply --yes bao", "last logged error is: .*unable to open database file", "check the owner of Keylime's files")
	e.mustRun("rm /var/lib/keylime/cv_data.sqlite && systemctl reset-failed")
}

// actingAs returns a copy of h that runs a page's commands for another host.
func (h *debianHost) actingAs(name string) *debianHost {
	clone := *h
	clone.name = name
	return &clone
}

func (e *keylimeEnv) exportPolicies(h *debianHost) {
	e.t.Helper()
	runPage(e.t, e.tools.Module, page{path: "docs/reference/runtime-policies.md#export-the-policies"}, h.actingAs("keylime"))
}

func (e *keylimeEnv) importPolicies(h *debianHost) {
	e.t.Helper()
	runPage(e.t, e.tools.Module, page{path: "docs/reference/runtime-policies.md#import-the-policies"}, h.actingAs("keylime"))
}
