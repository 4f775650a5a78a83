// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"os/exec"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

func TestSchemaOfDatabaseStartsNoProgram(t *testing.T) {
	testenv.Require(t, testenv.Program("sqlite3"))
	for name, column := range map[string]string{
		"constraint":    "n CHECK (n || CALL)",
		"default value": "n NOT NULL ON CONFLICT REPLACE DEFAULT (CALL)",
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			schema := "CREATE TABLE t (" + strings.Replace(column, "CALL", "edit('''', ''touch "+dir+"/marker'')", 1) + ")"
			must.OK(t, exec.Command("sqlite3", dir+"/db",
				"CREATE TABLE t (n); INSERT INTO t VALUES (0); PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = '"+schema+"'").Run())
			for _, statement := range []string{"VACUUM INTO '" + dir + "/copy'", "UPDATE t SET n = NULL"} {
				_, err := RunSQL(t.Context(), dir+"/db", statement) // refusing the database is as good
				if exists(dir + "/marker") {
					t.Fatalf("%s has run the program: %v", statement, err)
				}
			}
		})
	}
}
