// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/loginkeyfile"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/releases"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestLoginKeyThroughUpgradeLossAndRestore follows the guide on a fleet that an earlier release has set up.
func TestLoginKeyThroughUpgradeLossAndRestore(t *testing.T) {
	const (
		guide      = "docs/secrets.md#let-only-root-log-in-as-a-host"
		withoutKey = "unshare --mount sh -ec 'mount --bind /dev/null " + loginkeyfile.Path + "; omen-agent login'"
	)
	f := newReleasedFleet(t, releases.Preview3)
	follow := func(section string) {
		t.Helper()
		runPage(t, must.Get(testnet.FindTools())(t).Module, page{path: guide, sections: []string{section}}, f.bao, f.web)
	}
	wantProtected := func() {
		t.Helper()
		f.web.runAndMatch("3", withoutKey, "refused: login-key")
		f.web.mustRun("omen-agent report")
	}
	oldVersion := strings.TrimPrefix(f.bao.mustRun("omen version"), "omen ")
	f.bao.mustRun("(cat fleet.toml; printf '[defaults]\\nlogin_key = true\\n') >early.toml")
	f.install(".")
	f.bao.runAndMatch("2", "omen apply --yes --file early.toml", "needs a newer plugin")
	f.bao.mustRun("omen init --yes")
	f.bao.runAndMatch("1", "omen apply --yes --file early.toml", "too old for login_key")
	f.web.mustRun("omen-agent login")

	f.bao.mustRun("omen apply --yes --package omen-agent_*.deb && bao operator raft snapshot save without.snap")
	before := f.web.nginxState()
	follow("Turn on the login key")
	if after := f.web.nginxState(); after != before {
		t.Errorf("nginx changed from\n%s\nto\n%s", before, after)
	}
	wantProtected()
	f.checkNoteAboutSiteKeylimeAgent()
	f.bao.runAndMatch("10", "omen status", "needs no repair")
	f.bao.runAndMatch("2", "omen apply web3 --yes --package "+releases.Preview3+"/omen-agent_*.deb", "would lock web3 out")
	f.bao.mustRun("omen apply web3 --yes --package omen-agent_*.deb")
	f.bao.mustRun("bao operator raft snapshot save first-key.snap")

	f.web.runAndMatch("3", "rm "+loginkeyfile.Path+" && omen-agent report")
	f.bao.runAndMatch("10", "omen status", "intruder", "Run: omen apply web3")
	follow("Repair a lost login key")
	f.bao.waitForMessage("omen status", "1 of 1 host is healthy")

	// The old plugin rewrites the host's record. Without the fleet file, only the host can notice.
	f.bao.mustRun("bao auth tune -plugin-version=" + oldVersion + " tpm/ && bao plugin reload -plugin=tpm && bao write auth/tpm/host/web3 roles=omen")
	f.web.mustRun("omen-agent report")
	f.bao.runAndMatch("10", "env --chdir=/ omen status", "no longer requires the host's login key")
	f.bao.mustRun("omen init --yes")
	wantProtected()

	f.bao.mustRun("bao operator raft snapshot restore without.snap")
	f.bao.waitForMessage("omen status", "does not require the login key")
	f.bao.mustRun("omen apply --yes")
	wantProtected()

	f.bao.mustRun("bao operator raft snapshot restore first-key.snap")
	f.web.waitForMessage("omen-agent login", "refused: login-key")
	follow("Repair a lost login key")
	wantProtected()

	// A reinstallation loses everything but the TPM and its setting.
	f.web.mustRun("systemctl stop omen-agent && rm -r /var/lib/omen-agent /etc/omen-agent/joined /etc/nginx/omen " + loginkeyfile.Path)
	f.web.mustRun(`sed -i -n '/^\[tpm\]/p; /^device/p; /^event_log/p' /etc/omen-agent/agent.toml`)
	follow("Repair a lost login key")
	wantProtected()
}

// checkNoteAboutSiteKeylimeAgent adds a Keylime agent's unit that is not in fleet.toml, and removes it again.
func (f releasedFleet) checkNoteAboutSiteKeylimeAgent() {
	const unit = "/etc/systemd/system/keylime_agent.service"
	const report = "systemctl daemon-reload && omen-agent report"
	f.web.WriteFile(unit, "[Service]\nExecStart=/usr/bin/keylime_agent\n")
	f.web.mustRun(report + " && test ! -e " + unit + ".d")
	f.bao.runAndMatch("10", "omen status", "note: web3: .*does not confine the Keylime agent")
	f.web.mustRun("rm " + unit + " && " + report)
	f.bao.runAndMatch("1", "omen status | grep confine")
}
