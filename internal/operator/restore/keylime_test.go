// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"testing"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/testutil/must"
)

func TestRestoredVerifierWaitsForHostsOwnPolicies(t *testing.T) {
	t.Parallel()
	m := newMachine(t, "keylime")
	m.write(filesArchive, "", 0o600)
	database := savedDataDir + "/" + backup.VerifierDatabase
	m.sql(database, `CREATE TABLE verifiermain (boottime, next_ima_ml_entry, pcr10, last_event_id, operational_state, meta_data);
		INSERT INTO verifiermain (last_event_id, operational_state, meta_data) VALUES
			(NULL, 3, '{"policy":"omen-host-01"}'),
			(NULL, 3, '{"policy":"web"}'),
			('violation', 9, '{"policy":"omen-host-02"}'),
			('violation', 3, '{"policy":"omen-host-03"}'),
			(NULL, 10, '{"policy":"omen-host-04"}')`)
	must.OK(t, placeDatabases(t.Context(), m.Machine, m.Path(savedDataDir)))
	const want = "7|internal.verifier.not_reachable|true\n3||\n9|violation|\n3|violation|\n10||"
	if got := m.sql(database, "SELECT operational_state, last_event_id, json_type(meta_data, '$.restored') FROM verifiermain"); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
