// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
)

func TestRestoredVerifierWaitsForHostsOwnPolicies(t *testing.T) {
	t.Parallel()
	m := newMachine(t, "keylime")
	m.write(filesArchive, "", 0o600)
	database := backup.RestoredDataDir + "/" + backup.VerifierDatabase
	m.sql(database, `CREATE TABLE verifiermain (boottime, next_ima_ml_entry, pcr10, last_event_id, operational_state, meta_data);
		INSERT INTO verifiermain (last_event_id, operational_state, meta_data) VALUES
			(NULL, 3, '{"policy":"omen-host-01"}'),
			(NULL, 3, '{"policy":"web"}'),
			('violation', 9, '{"policy":"omen-host-02"}'),
			('violation', 3, '{"policy":"omen-host-03"}'),
			(NULL, 10, '{"policy":"omen-host-04"}')`)
	must.OK(t, placeDatabases(t.Context(), m.Machine, m.Path(backup.RestoredDataDir)))
	const want = "7|internal.verifier.not_reachable|true\n3||\n9|violation|\n3|violation|\n10||"
	if got := m.sql(database, "SELECT operational_state, last_event_id, json_type(meta_data, '$.restored') FROM verifiermain"); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// restoreKeylimeMachine saves a machine with Keylime's servers after edit has changed it, and returns its successor.
func restoreKeylimeMachine(t *testing.T, s *site, edit func(*machine)) *machine {
	lost := newMachine(t, "keylime")
	lost.addKeylime()
	edit(lost)
	must.Get(lost.SetUp(s.bao))(t)
	m := newMachine(t, "keylime")
	r := m.newRestore(s.save(t, lost)[0], &operator{answers: []string{"ada", password}})
	r.ConnectToLive = func() *openbao.Client { return s.connect("") }
	must.OK(t, r.begin(t))
	must.OK(t, PlaceKeylime(t.Context(), m.Machine))
	return m
}

func TestRestoreOfKeylimeDatabases(t *testing.T) {
	t.Parallel()
	s := newSite(t)

	t.Run("only root can read them", func(t *testing.T) {
		m := restoreKeylimeMachine(t, s, func(*machine) {})
		if mode := must.Get(os.Stat(m.Path(backup.RestoredDataDir)))(t).Mode().Perm(); mode != 0o700 {
			t.Errorf("%s has the mode %v", backup.RestoredDataDir, mode)
		}
	})

	t.Run("another file name", func(t *testing.T) {
		m := restoreKeylimeMachine(t, s, func(lost *machine) {
			lost.write("/etc/keylime/verifier.conf.d/20-site.conf", "[verifier]\ndatabase_url = sqlite:////var/lib/keylime/verifier.db\n", 0o640)
			must.OK(t, os.Rename(lost.Path(verifierFile), lost.Path("/var/lib/keylime/verifier.db")))
		})
		if next := m.sql(backup.RestoredDataDir+"/verifier.db", "SELECT next_ima_ml_entry FROM verifiermain"); next != "0" {
			t.Errorf("the verifier continues the IMA log at entry %s", next)
		}
	})

	t.Run("a trigger starts no program", func(t *testing.T) {
		marker := t.TempDir() + "/marker"
		m := restoreKeylimeMachine(t, s, func(lost *machine) {
			lost.sql(verifierFile, "CREATE TRIGGER planted AFTER UPDATE ON verifiermain BEGIN SELECT edit('', 'touch "+marker+"'); END")
		})
		if _, err := os.Stat(marker); err == nil {
			t.Error("the restore has run the database's program")
		}
		if row := m.sql(backup.RestoredDataDir+"/"+backup.VerifierDatabase, "SELECT * FROM verifiermain"); !strings.HasPrefix(row, "0|0|") {
			t.Errorf("the verifier's record is %q", row)
		}
	})
}
