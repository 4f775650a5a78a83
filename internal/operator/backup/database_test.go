// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

const verifierFile = keylimeDataDir + "/" + VerifierDatabase

func sql(t *testing.T, database, statements string) string {
	t.Helper()
	testenv.Require(t, testenv.Program("sqlite3"))
	return must.Get(RunProgram(t.Context(), "sqlite3", "-cmd", ".timeout 60000", database, statements))(t)
}

// newVerifier returns a machine with a verifier's database. Podman's volume is Keylime's usual directory.
func newVerifier(t *testing.T, isFromSetup bool) Machine {
	m := newMachine(t, files{verifierFile: "", quadletDir + "/keylime_verifier.container": "", "/usr/local/bin/keylime_tenant": ""})
	sql(t, m.Path(verifierFile), "CREATE TABLE quotes (n)")
	target := "/usr/local/bin/keylime_tenant" // as after the manual's steps by hand
	if isFromSetup {
		target = "keylime_tenant"
	}
	must.OK(t, os.Symlink(target, m.Path("/usr/local/bin/keylime-policy")))
	must.OK(t, os.WriteFile(m.Path("/podman"), []byte("#!/bin/sh\necho "+m.Path(keylimeDataDir)), 0o700))
	t.Setenv("PATH", m.Root+":"+os.Getenv("PATH"))
	return m
}

func TestOnlyOmensDatabaseGetsWriteAheadLog(t *testing.T) {
	for _, tc := range []struct {
		isFromSetup bool
		want        string
	}{{true, "wal"}, {false, "delete"}} {
		m := newVerifier(t, tc.isFromSetup)
		saved := must.Get(collectFiles(t, m, new(Manifest)))(t)
		if got := sql(t, m.Path(verifierFile), "PRAGMA journal_mode"); got != tc.want || !strings.Contains(saved["keylime-data/"+VerifierDatabase], "quotes") {
			t.Errorf("after a backup, the mode is %q, want %q", got, tc.want)
		}
		m = newVerifier(t, tc.isFromSetup)
		unprepared := must.Get(m.PrepareVerifierDatabase(t.Context()))(t)
		if got := sql(t, m.Path(verifierFile), "PRAGMA journal_mode"); got != tc.want || (unprepared == "") != tc.isFromSetup {
			t.Errorf("after the setup, the mode is %q, want %q, and %q is unprepared", got, tc.want, unprepared)
		}
	}
}

func TestRestoredDatabaseIsOmens(t *testing.T) {
	m := newMachine(t, files{RestoredDataDir + "/" + VerifierDatabase: ""})
	must.OK(t, os.Symlink(m.Path(RestoredDataDir), m.Path(keylimeDataDir)))
	sql(t, m.Path(verifierFile), "CREATE TABLE quotes (n)")
	if unprepared := must.Get(m.PrepareVerifierDatabase(t.Context()))(t); unprepared != "" || !hasWriteAheadLog(m.Path(verifierFile)) {
		t.Errorf("%q is unprepared", unprepared)
	}
}

// TestWriteAheadLogIsTurnedOnUnderRunningWriter also checks that the copy has what only the log has so far.
func TestWriteAheadLogIsTurnedOnUnderRunningWriter(t *testing.T) {
	m := newVerifier(t, true)
	writer := exec.CommandContext(t.Context(), "sqlite3", "-bail", "-cmd", ".timeout 60000", m.Path(verifierFile))
	input, output := must.Get(writer.StdinPipe())(t), bufio.NewScanner(must.Get(writer.StdoutPipe())(t))
	must.OK(t, writer.Start())
	defer writer.Wait()
	defer input.Close()
	write := func(statements string) {
		t.Helper()
		must.Get(io.WriteString(input, statements+"; SELECT 'done';\n"))(t)
		if !output.Scan() {
			t.Fatalf("the writer has failed at %s", statements)
		}
	}
	write("BEGIN IMMEDIATE; INSERT INTO quotes VALUES (1)")
	changed := make(chan error)
	go func() { changed <- UseWriteAheadLog(t.Context(), m.Path(verifierFile)) }()
	for range 20 { // gives the change time to meet the lock
		sql(t, m.Path(verifierFile), "SELECT 1")
	}
	write("COMMIT")
	must.OK(t, <-changed)
	write("INSERT INTO quotes VALUES ('only in the log')")
	saved := must.Get(collectFiles(t, m, new(Manifest)))(t)
	if !exists(m.Path(verifierFile+"-wal")) || !strings.Contains(saved["keylime-data/"+VerifierDatabase], "only in the log") {
		t.Error("the writer does not use the log, or the copy lacks it")
	}
}

func TestJobDeletesOnlyAbandonedCopies(t *testing.T) {
	const abandoned, running = copyParentDir + "/omen-backup.1", copyParentDir + "/omen-backup.2"
	kept := []string{running + "/copy", copyParentDir + "/omen-backup.old/copy", copyParentDir + "/omen-backup.3/notes", "/srv/copy"}
	contents := files{abandoned + "/copy": "", abandoned + "/copy-journal": "", settingsFile: "damaged"}
	for _, name := range kept {
		contents[name] = ""
	}
	m := newMachine(t, contents)
	must.OK(t, os.Symlink(m.Path("/srv"), m.Path(copyParentDir+"/omen-backup.4")))
	lock := newDirLock(m.Path(running))
	must.OK(t, lock.Lock())
	defer lock.Close()
	connect := func() *openbao.Client { return openbao.ConnectOnSocket(t.Context(), m.Path("/missing")) }
	t.Setenv("BAO_MAX_RETRIES", "0")
	if _, err := (Job{Machine: m, Dir: t.TempDir(), Connect: connect}).Run(t.Context()); err == nil || exists(m.Path(abandoned)) {
		t.Errorf("the job has ended with %v, and the copy exists: %t", err, exists(m.Path(abandoned)))
	}
	for _, name := range kept {
		if !exists(m.Path(name)) {
			t.Errorf("%s was deleted", name)
		}
	}
}
