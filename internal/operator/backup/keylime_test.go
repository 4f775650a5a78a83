// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

func TestKeylimeServerIsSavedHoweverItStarts(t *testing.T) {
	testenv.Require(t, testenv.Program("sqlite3"))
	const database = keylimeDataDir + "/" + VerifierDatabase
	m := newMachine(t, files{"/etc/keylime/verifier.conf": "[verifier]\n", database: ""})
	must.OK(t, exec.Command("sqlite3", m.Path(database), "CREATE TABLE allowlists (name)").Run())
	saved := must.Get(collectFiles(t, m, new(Manifest)))(t)
	if !strings.Contains(saved["keylime-data/"+VerifierDatabase], "allowlists") || saved["keylime/etc/keylime/verifier.conf"] == "" {
		t.Errorf("the archive has %d files, but lacks the verifier's", len(saved))
	}
}

func TestKeylimeServerWithUnknownDatabaseFailsTheBackup(t *testing.T) {
	m := newMachine(t, files{"/etc/keylime/registrar.conf.d/50-omen.conf": "[registrar]\n"})
	manifest := new(Manifest)
	if _, err := collectFiles(t, m, manifest); err == nil || !slices.Equal(manifest.Failed, []string{"Keylime's databases"}) {
		t.Errorf("got %v and the failed parts %q", err, manifest.Failed)
	}
}

func TestInstalledButUnusedKeylimeIsNoServer(t *testing.T) {
	m := newMachine(t, files{"/etc/keylime/verifier.conf": "[verifier]\n", "/etc/keylime/tenant.conf.d/50-omen.conf": "", keylimeDataDir + "/agent_data.json": "{}"})
	manifest := new(Manifest)
	if saved := must.Get(collectFiles(t, m, manifest))(t); len(saved) > 0 || manifest.Keylime != nil {
		t.Errorf("saved %q", saved)
	}
}

func TestKeylimeServerCannotAddRootsFilesToBackup(t *testing.T) {
	testenv.Require(t, testenv.Program("sqlite3"))
	const store = keylimeDataDir + "/tpm_cert_store"
	for name, tc := range map[string]struct{ symlink, target, leftOut string }{
		"file in the store": {store + "/vendor/token.pem", "/root/token", "the symlinks in Keylime's tpm_cert_store"},
		"whole store":       {store, "/root", "the symlinks in Keylime's tpm_cert_store"},
		"settings":          {"/etc/keylime/open/token.conf", "/root/token", "the symlinks in /etc/keylime/open"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, files{
				keylimeDataDir + "/" + VerifierDatabase: "", store + "/vendor/ca.pem": "vendor", "/root/token": "secret",
				"/etc/keylime/open/site.conf": "site", "/srv/logging.conf": "linked by root",
			})
			must.OK(t, os.Chmod(m.Path("/etc/keylime/open"), 0o777))
			must.OK(t, os.Symlink(m.Path("/srv/logging.conf"), m.Path("/etc/keylime/logging.conf")))
			must.OK(t, os.RemoveAll(m.Path(tc.symlink)))
			must.OK(t, os.Symlink(m.Path(tc.target), m.Path(tc.symlink)))
			manifest := new(Manifest)
			saved := must.Get(collectFiles(t, m, manifest))(t)
			for name, content := range saved {
				if content == "secret" {
					t.Errorf("%s has root's file", name)
				}
			}
			if len(manifest.LeftOut) != 1 || !strings.HasPrefix(manifest.LeftOut[0], tc.leftOut) {
				t.Errorf("left out: %q", manifest.LeftOut)
			}
			want := files{"keylime/etc/keylime/open/site.conf": "site", "keylime/etc/keylime/logging.conf": "linked by root"}
			if tc.symlink != store {
				want["keylime-data/tpm_cert_store/vendor/ca.pem"] = "vendor"
			}
			for name, content := range want {
				if saved[name] != content {
					t.Errorf("%s has %q, want %q", name, saved[name], content)
				}
			}
		})
	}
}
