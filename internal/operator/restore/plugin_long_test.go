// SPDX-License-Identifier: Apache-2.0

//go:build long

package restore

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/must"
)

// A snapshot of an earlier build names a plugin whose binary the new machine lacks.
func TestRestoreSwitchesToInstalledPlugin(t *testing.T) {
	dir := t.TempDir()
	install := func(version string) string { return must.Get(baotest.BuildPlugin(t.Context(), dir, version))(t).Binary }
	old := install("v0.3.1")
	s := newSite(t)
	s.stopServer()
	s.write(backup.ServerConfigFile, s.read(backup.ServerConfigFile)+fmt.Sprintf("plugin_directory = %q\n", dir), 0o644)
	must.OK(t, s.startServer(t.Context()))
	must.OK(t, awaitListener(s.bao))
	s.bao.Unseal(s.unsealKeys...)
	must.OK(t, await(s.bao, "become active", (*openbao.Client).IsActive))
	plan, _ := setup.Init(openbao.ConnectOnLoopback(t.Context(), s.bao.Address, s.Path(caFile)).WithToken(s.rootToken), setup.InitOptions{})
	must.OK(t, plan.Execute())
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
	must.OK(t, Finish(m.Machine, bao, o))
	wantText(t, o.transcript.String(), "another plugin version", "their health is unknown: web3")
	if version := bao.FindMounts().PluginVersion; version != "v0.3.2" {
		t.Errorf("the plugin has the version %q", version)
	}
}
