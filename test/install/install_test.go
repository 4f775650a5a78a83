// SPDX-License-Identifier: Apache-2.0

//go:build long

package install

import (
	"path/filepath"
	"strings"
	"testing"
)

const plugin = "/usr/lib/openbao/plugins/openbao-plugin-auth-tpm-"

// TestInstallFromRepository follows the pages through two releases.
func TestInstallFromRepository(t *testing.T) {
	p := newPublisher(t)
	p.release(t, firstVersion)
	t.Run("signatures", p.testSignatures)
	t.Run("reproduce", p.testReproduce)

	machines := map[string]shell{}
	for _, m := range managers() {
		machines[m.name] = m.newMachine(t)
		t.Run(m.name+" refuses damage", func(t *testing.T) { m.testDamage(t, p) })
		t.Run(m.name+" installs", func(t *testing.T) { m.testInstall(t, p, machines[m.name]) })
		t.Run(m.name+" finds the other architecture", func(t *testing.T) {
			m.newMachine(t).must(t, m.addRepository(p, "current")+m.downloadForeign)
		})
	}
	p.release(t, secondVersion)
	for _, m := range managers() {
		t.Run(m.name+" upgrades", func(t *testing.T) { m.testUpgrade(t, p, machines[m.name]) })
		t.Run(m.name+" installs an older release", func(t *testing.T) { m.testOlderRelease(t, p) })
		t.Run(m.name+" upgrades from an overwritten directory", func(t *testing.T) { m.testOverwritten(t, p) })
	}
}

func (m manager) testInstall(t *testing.T, p *publisher, machine shell) {
	output := machine.must(t, m.addRepository(p, "current"), p.fingerprint)
	if strings.Contains(output, "\nW: ") {
		t.Errorf("adding the repository printed a warning:\n%s", output)
	}
	machine.must(t, m.installAgent(p)+m.installServer(p))
	machine.must(t, "omen-agent version; omen version", "omen-agent "+firstVersion, "omen "+firstVersion)
	machine.must(t, "test -s /usr/share/omen/prometheus/omen.rules.yml; test -s /usr/share/omen/grafana/omen.json")
}

func (m manager) testUpgrade(t *testing.T, p *publisher, machine shell) {
	before := machine.must(t, "sha256sum "+plugin+firstVersion)
	machine.must(t, m.upgradeAll(p))
	machine.must(t, "omen-agent version; omen version", "omen-agent "+secondVersion, "omen "+secondVersion)
	machine.must(t, "sha256sum "+plugin+firstVersion+" "+plugin+secondVersion, before)
}

// testOlderRelease sets up a new node for a cluster that still runs the first release.
func (m manager) testOlderRelease(t *testing.T, p *publisher) {
	machine := m.newMachine(t)
	machine.must(t, m.addRepository(p, firstVersion)+m.installServer(p))
	machine.must(t, m.upgradeAll(p)+"omen version", "omen "+firstVersion)
	machine.must(t, m.addRepository(p, "current")+m.upgradeAll(p))
	machine.must(t, "ls "+plugin+firstVersion+" "+plugin+secondVersion+"; test ! -e /usr/bin/omen-agent")
}

func (m manager) testOverwritten(t *testing.T, p *publisher) {
	name := m.name + "-overwritten"
	dir := p.copyFirstRelease(t, name)
	// HTTP compares modification times in whole seconds.
	shellIn(dir).must(t, "find . -type f -exec touch -d '1 hour ago' {} +")
	machine := m.newMachine(t)
	machine.must(t, m.addRepository(p, name)+m.installAgent(p))
	shellIn(dir).must(t, "cp -RT "+filepath.Join(p.www, secondVersion)+" .")
	machine.must(t, m.upgradeAll(p)+"omen-agent version", "omen-agent "+secondVersion)
}

func (m manager) testDamage(t *testing.T, p *publisher) {
	for _, d := range m.damages {
		t.Run(d.name, func(t *testing.T) {
			name := m.name + "-" + d.name
			shellIn(p.copyFirstRelease(t, name)).must(t, d.script)
			machine := m.newMachine(t)
			machine.mustFail(t, m.addRepository(p, name)+m.installAgent(p), d.reason)
			machine.must(t, "test ! -e /usr/bin/omen-agent")
		})
	}
}
