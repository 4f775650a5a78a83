// SPDX-License-Identifier: Apache-2.0

//go:build long

package restore

import (
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// A snapshot of an earlier build names a plugin whose binary the new machine lacks.
func TestRestoreSwitchesToInstalledPlugin(t *testing.T) {
	dir := t.TempDir()
	install := func(version string) string { return must.Get(baotest.BuildPlugin(t.Context(), dir, version))(t).Binary }
	old := install("v0.3.1")
	s := newSite(t)
	s.addFleet(dir, "")
	s.bao.Apply(openbao.Write("auth/tpm/host/web3", openbao.Fields{"tpm_ids": "sha256-" + strings.Repeat("a", 64), "roles": "omen"}))
	snapshot := s.save(t, s.machine)[0]
	s.stopServer()

	must.OK(t, os.Remove(old))
	install("v0.3.2")
	m := newMachine(t, "bao")
	for _, name := range []string{backup.ServerConfigFile, certFile, keyFile} {
		m.write(name, s.read(name), 0o644)
	}
	o := s.asRoot()
	must.OK(t, m.newRestore(snapshot, o).begin(t))
	bao := m.connect(s.rootToken)
	m.finish(bao, o)
	wantText(t, o.transcript.String(), "another plugin version", "their health is unknown: web3")
	if version := bao.FindMounts().PluginVersion; version != "v0.3.2" {
		t.Errorf("the plugin has the version %q", version)
	}
}
