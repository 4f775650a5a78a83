// SPDX-License-Identifier: Apache-2.0

package backup

import (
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
