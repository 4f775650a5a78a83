// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/systemtrust"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
)

func TestForgetKeepsStateUnlessHostIsKnownToBeEmpty(t *testing.T) {
	device := newLoginFixture(t, newFakeBao(t)).tpm.Device
	for name, change := range map[string]func(*Agent){
		"empty":          func(*Agent) {},
		"installed set":  func(a *Agent) { installTenantCert(t, a) },
		"unreadable set": func(a *Agent) { makeUnreadable(t, filepath.Join(a.root(), install.DefaultStateDir, "keylime")) },
		"damaged orphan": func(a *Agent) {
			writeFileWithParents(t, filepath.Join(a.root(), install.DefaultStateDir, "web", record.OriginalName), "{")
		},
		"roots in the trust store": func(a *Agent) {
			writeFileWithParents(t, filepath.Join(a.tpm.StateDir, systemtrust.RecordFile), `{"pending": ["omen-01234567.crt"]}`)
		},
		"unreadable secrets": func(a *Agent) { makeUnreadable(t, filepath.Join(a.tpm.StateDir, secrets.CopiesDir)) },
		"no TPM":             func(a *Agent) { a.tpm.Device += ".absent" },
	} {
		a, root := newAgentWithTenant(t)
		a.tpm.Device = device
		must.Get(a.Uninstall(t.Context()))(t)
		must.OK(t, os.MkdirAll(filepath.Join(root, install.DefaultStateDir), 0o755))
		must.OK(t, os.MkdirAll(a.tpm.StateDir, 0o700))
		change(a)
		_, err := a.Forget(t.Context())
		if wantKept := name != "empty"; fileExists(a.tpm.StateDir) != wantKept || (err != nil) != wantKept {
			t.Errorf("%s: the state is kept: %t, %v", name, fileExists(a.tpm.StateDir), err)
		}
	}
}

// Callers remove the agent's state if Uninstall succeeds or returns install.ErrNotInstalled.
func TestUninstallReportsWhatMayBeLeft(t *testing.T) {
	for _, damaged := range []string{install.DefaultStateDir + "/web/" + record.OriginalName, config.SecretsDir} {
		a, root := newAgentWithTenant(t)
		must.Get(a.Uninstall(t.Context()))(t)
		writeFileWithParents(t, root+damaged, "{")
		if _, err := a.Uninstall(t.Context()); err == nil || errors.Is(err, install.ErrNotInstalled) {
			t.Errorf("%s: got the error %v", damaged, err)
		}
	}
}

func TestMetricsFileIsNotRemovedThroughSymlink(t *testing.T) {
	root := t.TempDir()
	writeFileWithParents(t, root+"/real/omen.prom", MetricsMarker)
	must.OK(t, os.Symlink("real", root+"/link"))
	for _, file := range []string{"", "/absent/omen.prom", "/link/omen.prom", "/real/omen.prom"} {
		err := removeMetricsFile(root, file)
		if (err != nil) != (file == "/link/omen.prom") || fileExists(root+"/real/omen.prom") == (file == "/real/omen.prom") {
			t.Errorf("%q: the wrong file was removed, or the error is %v", file, err)
		}
	}
}

func TestRollbackNeedsUnambiguousSet(t *testing.T) {
	web, mail := config.Certificate{Name: "web", Profile: config.General}, config.Certificate{Name: "mail", Profile: config.General}
	a := newAgentWithStateDir(t.TempDir())
	for want, certificates := range map[string][]config.Certificate{"web": {web}, "keylime": {web, tenantCert("")}, "": {web, mail}} {
		a.config.Certificates = certificates
		if got, err := a.setOf(""); got.name != want {
			t.Errorf("selected %q, want %q: %v", got.name, want, err)
		}
	}
}
