// SPDX-License-Identifier: Apache-2.0

//go:build long

package install

import (
	"path/filepath"
	"strings"
	"testing"
)

const pluginPathPrefix = "/usr/lib/openbao/plugins/openbao-plugin-auth-tpm-"

// TestInstallFromRepository follows the documentation to publish, install and upgrade two releases.
func TestInstallFromRepository(t *testing.T) {
	p := newPublisher(t)
	p.release(t, firstVersion)
	t.Run("signatures", p.testSignatures)
	t.Run("reproduce", p.testReproducibleBuild)

	machines := map[string]shell{}
	for _, m := range packageManagers() {
		machines[m.name] = m.newMachine(t)
		t.Run(m.name+" rejects corruption", func(t *testing.T) { m.testCorruption(t, p) })
		t.Run(m.name+" installs", func(t *testing.T) { m.testInstall(t, p, machines[m.name]) })
		t.Run(m.name+" finds the other architecture", func(t *testing.T) {
			m.newMachine(t).mustRun(t, m.addRepositoryScript(p, "current")+m.downloadOtherArchScript)
		})
	}
	p.release(t, secondVersion)
	for _, m := range packageManagers() {
		t.Run(m.name+" upgrades", func(t *testing.T) { m.testUpgrade(t, p, machines[m.name]) })
		t.Run(m.name+" installs an older release", func(t *testing.T) { m.testOlderRelease(t, p) })
		t.Run(m.name+" upgrades from an overwritten directory", func(t *testing.T) { m.testOverwrittenRepository(t, p) })
	}
}

func (m packageManager) testInstall(t *testing.T, p *publisher, machine shell) {
	output := machine.mustRun(t, m.addRepositoryScript(p, "current"), p.fingerprint)
	if strings.Contains(output, "\nW: ") {
		t.Errorf("adding the repository printed a warning:\n%s", output)
	}
	machine.mustRun(t, m.installAgentScript(p)+m.installServerScript(p))
	machine.mustRun(t, "omen-agent version; omen version", "omen-agent "+firstVersion, "omen "+firstVersion)
	machine.mustRun(t, "test -s /usr/share/omen/prometheus/omen.rules.yml; test -s /usr/share/omen/grafana/omen.json")
}

func (m packageManager) testUpgrade(t *testing.T, p *publisher, machine shell) {
	before := machine.mustRun(t, "sha256sum "+pluginPathPrefix+firstVersion)
	machine.mustRun(t, m.upgradeScript(p))
	machine.mustRun(t, "omen-agent version; omen version", "omen-agent "+secondVersion, "omen "+secondVersion)
	machine.mustRun(t, "sha256sum "+pluginPathPrefix+firstVersion+" "+pluginPathPrefix+secondVersion, before)
}

// testOlderRelease sets up a new node for a cluster that still runs the first release.
func (m packageManager) testOlderRelease(t *testing.T, p *publisher) {
	machine := m.newMachine(t)
	machine.mustRun(t, m.addRepositoryScript(p, firstVersion)+m.installServerScript(p))
	machine.mustRun(t, m.upgradeScript(p)+"omen version", "omen "+firstVersion)
	machine.mustRun(t, m.addRepositoryScript(p, "current")+m.upgradeScript(p))
	machine.mustRun(t, "ls "+pluginPathPrefix+firstVersion+" "+pluginPathPrefix+secondVersion+"; test ! -e /usr/bin/omen-agent")
}

func (m packageManager) testOverwrittenRepository(t *testing.T, p *publisher) {
	name := m.name + "-overwritten"
	dir := p.copyFirstRelease(t, name)
	// Backdate the files, because HTTP compares modification times in whole seconds.
	shellIn(dir).mustRun(t, "find . -type f -exec touch -d '1 hour ago' {} +")
	machine := m.newMachine(t)
	machine.mustRun(t, m.addRepositoryScript(p, name)+m.installAgentScript(p))
	shellIn(dir).mustRun(t, "cp -RT "+filepath.Join(p.www, secondVersion)+" .")
	machine.mustRun(t, m.upgradeScript(p)+"omen-agent version", "omen-agent "+secondVersion)
}

func (m packageManager) testCorruption(t *testing.T, p *publisher) {
	for _, c := range m.corruptions {
		t.Run(c.name, func(t *testing.T) {
			name := m.name + "-" + c.name
			shellIn(p.copyFirstRelease(t, name)).mustRun(t, c.script)
			machine := m.newMachine(t)
			machine.mustFail(t, m.addRepositoryScript(p, name)+m.installAgentScript(p), c.reason)
			machine.mustRun(t, "test ! -e /usr/bin/omen-agent")
		})
	}
}
