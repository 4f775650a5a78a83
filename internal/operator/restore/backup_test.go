// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
)

// These tests of package backup are here, because they need the same OpenBao as a restore.

func managedDropIn() string {
	profile, _ := keylime.Find(keylime.Verifier)
	return string(keylime.DropIn{Profile: profile}.Content())
}

// withCopyProgram gives a job a program that logs its argument, and fails for a file with the given suffix.
func withCopyProgram(t *testing.T, job backup.Job, failingSuffix string) (_ backup.Job, copied func() []string) {
	log := filepath.Join(t.TempDir(), "log")
	job.CopyTo = filepath.Join(t.TempDir(), "copy")
	// The script has no line with "#!", which a shell does not need either.
	script := "echo \"$1\" >>" + log + "\ncase $1 in *" + failingSuffix + ") exit 1;; esac\n"
	// A parallel test's fork could hold a file that this process writes open, and then it would not run.
	must.Get(backup.RunProgram(t.Context(), "sh", "-c", `printf %s "$1" >"$0"; chmod +x "$0"`, job.CopyTo, script))(t)
	return job, func() []string { return strings.Fields(string(must.Get(os.ReadFile(log))(t))) }
}

func makeOld(t *testing.T, paths ...string) {
	for _, path := range paths {
		must.OK(t, os.Chtimes(path, time.Time{}, time.Now().AddDate(0, 0, -30)))
	}
}

func wantFiles(t *testing.T, dir string, want ...[]string) {
	t.Helper()
	got := must.Get(filepath.Glob(dir + "/*"))(t)
	if sorted := slices.Sorted(slices.Values(slices.Concat(want...))); !slices.Equal(got, sorted) {
		t.Errorf("the directory has %q, want %q", got, sorted)
	}
}

func TestJob(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.addKeylime()
	must.Get(s.SetUp(s.bao))(t)
	dir := t.TempDir()
	foreign := []string{dir + "/openbao-before-upgrade.snap", dir + "/omen-other-20200101T000000Z.zip"}
	for _, path := range foreign {
		must.OK(t, os.WriteFile(path, nil, 0o600))
	}
	oldest := must.Get(s.job(s.machine, dir).Run(t.Context()))(t).Files
	complete := must.Get(s.job(s.machine, dir).Run(t.Context()))(t).Files
	makeOld(t, slices.Concat(foreign, oldest, complete)...)

	// A failed copy of the archive stops neither the snapshot's copy, nor does it allow a deletion.
	job, copied := withCopyProgram(t, s.job(s.machine, dir), ".zip")
	uncopied, err := job.Run(t.Context())
	wantError(t, err, "copy ")
	if files := copied(); !slices.Equal(files, uncopied.Files) || len(files) != 2 || !strings.HasSuffix(files[1], ".snap") {
		t.Errorf("the program has copied %q", files)
	}
	wantFiles(t, dir, foreign, oldest, complete, uncopied.Files)
	for _, path := range uncopied.Files {
		must.OK(t, os.Remove(path))
	}

	// Without Keylime's database, the rest is saved and copied, and the newest complete backup stays.
	s.write(verifierFile, strings.Repeat("not a database", 100), 0o600)
	job, copied = withCopyProgram(t, s.job(s.machine, dir), ".none")
	partial, err := job.Run(t.Context())
	wantError(t, err, "save Keylime's databases")
	if files := copied(); len(files) != 2 {
		t.Errorf("the program has copied %q", files)
	}
	wantFiles(t, dir, foreign, complete, partial.Files)

	// Without the key in OpenBao, an archive would never open. A new setup repairs that.
	must.OK(t, os.Remove(s.Path(verifierFile)))
	s.sql(verifierFile, "CREATE TABLE verifiermain (boottime)")
	if must.Get(s.SetUp(s.bao))(t) {
		t.Error("the second setup has created keys")
	}
	s.bao.Apply(openbao.Delete("sys/mounts/omen-backup"))
	keyless, err := s.job(s.machine, dir).Run(t.Context())
	wantError(t, err, "no longer has the key")
	wantFiles(t, dir, foreign, complete, partial.Files, keyless.Files[:1])
	must.Get(s.SetUp(s.bao))(t)
	newest := must.Get(s.job(s.machine, dir).Run(t.Context()))(t).Files
	wantFiles(t, dir, foreign, partial.Files, keyless.Files, newest)

	// A job whose token is refused deletes nothing.
	makeOld(t, partial.Files...)
	job = s.job(s.machine, dir)
	job.Connect = func() *openbao.Client { return s.connect("wrong") }
	_, err = job.Run(t.Context())
	wantError(t, err, "permission denied")
	wantFiles(t, dir, foreign, partial.Files, keyless.Files, newest)
}

func TestJobWithTokenSavesSnapshotOfOpenBaoElsewhere(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	m := newMachine(t, "workstation")
	m.write("/etc/omen/backup.token", "token", 0o600)
	must.Get(m.SetUp(s.bao))(t)
	result := must.Get(s.job(m, t.TempDir()).Run(t.Context()))(t)
	if len(result.Files) != 2 || must.Get(backup.Open(result.Files[1]))(t).ArchivePath != "" {
		t.Errorf("the job has saved %q, want an archive and a plain snapshot", result.Files)
	}
	wantText(t, strings.Join(result.LeftOut, "\n"), "OpenBao's configuration")
}

func TestChangedBackupIsRefused(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	other := newMachine(t, "keylime")
	must.Get(s.SetUp(s.bao))(t)
	must.Get(other.SetUp(s.bao))(t)
	genuine := s.save(t, s.machine)
	cutOff := func(path string) { must.OK(t, os.Truncate(path, must.Get(os.Stat(path))(t).Size()-4)) }
	replace := func(path, source string) { must.OK(t, os.WriteFile(path, must.Get(os.ReadFile(source))(t), 0o600)) }

	for name, tc := range map[string]struct {
		edit func(archive, snapshot string)
		want string
	}{
		"archive cut off":  {func(archive, _ string) { cutOff(archive) }, "damaged or cut off"},
		"snapshot cut off": {func(_, snapshot string) { cutOff(snapshot) }, "damaged, cut off"},
		"snapshot missing": {func(_, snapshot string) { must.OK(t, os.Remove(snapshot)) }, "no such file"},
		"other snapshot":   {func(_, snapshot string) { replace(snapshot, s.save(t, s.machine)[1]) }, "is not the snapshot of this backup"},
		"other files": {func(archive, _ string) {
			rewriteArchive(t, archive, func(name string, content []byte) []byte {
				if name == "files.tar.zst.age" {
					content[len(content)-1]++
				}
				return content
			})
		}, "do not have the manifest's checksum"},
	} {
		t.Run(name, func(t *testing.T) {
			archive := copyToNewDir(t, genuine...)
			tc.edit(archive, filepath.Join(filepath.Dir(archive), filepath.Base(genuine[1])))
			_, err := backup.Open(archive)
			wantError(t, err, tc.want)
		})
	}

	decrypt := func(m *machine, name string) error {
		settings := m.read("/etc/omen/backup.json")
		m.write("/etc/omen/backup.json", strings.Replace(settings, `"machine":"keylime"`, `"machine":"`+name+`"`, 1), 0o600)
		defer m.write("/etc/omen/backup.json", settings, 0o600)
		result, _ := s.job(m, t.TempDir()).Run(t.Context()) // the other machine lacks OpenBao's files
		return must.Get(backup.Open(result.Files[0]))(t).Decrypt(s.bao.Child(), io.Discard)
	}
	must.OK(t, decrypt(other, "keylime"))
	wantError(t, decrypt(other, "bao"), `"keylime" has signed this backup of "bao"`)
	other.write("/etc/omen/backup.json", strings.Replace(other.read("/etc/omen/backup.json"), `"has_openbao":false`, `"has_openbao":true`, 1), 0o600)
	wantError(t, decrypt(other, "keylime"), "which has no OpenBao, has signed")
	s.bao.Apply(openbao.Delete("sys/mounts/omen-backup"))
	wantError(t, must.Get(backup.Open(genuine[0]))(t).Decrypt(s.bao, io.Discard), "does not have the archive's key")
}

func TestJobNamesStorageWithoutSnapshots(t *testing.T) {
	t.Parallel()
	m := newMachine(t, "bao")
	m.installServer(`storage "inmem" {}` + serverConfig[strings.Index(serverConfig, "\nlistener"):])
	_, err := backup.Job{Machine: m.Machine, Dir: t.TempDir(), Connect: func() *openbao.Client { return m.connect("token") }}.Run(t.Context())
	wantError(t, err, "storage type is inmem")
}

func TestBackupDecryptsAfterMachineIsRenamed(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	m := newMachine(t, "keylime")
	wantBackupOf := func(name string) {
		t.Helper()
		b := must.Get(backup.Open(s.save(t, m)[0]))(t)
		must.OK(t, b.Decrypt(s.bao, io.Discard))
		if b.Manifest.Machine != name {
			t.Errorf("got a backup of %q, want %q", b.Manifest.Machine, name)
		}
	}
	must.Get(m.SetUp(s.bao))(t)
	m.Name = "keylime.example.test"
	wantBackupOf("keylime")
	must.Get(m.SetUp(s.bao))(t)
	wantBackupOf("keylime.example.test")

	// Settings without a name still work, and the next setup adds it.
	m.write("/etc/omen/backup.json", strings.Replace(m.read("/etc/omen/backup.json"), `"machine":"keylime.example.test",`, "", 1), 0o600)
	wantBackupOf("keylime.example.test")
	must.Get(m.SetUp(s.bao))(t)
	m.Name = "verifier"
	wantBackupOf("keylime.example.test")
}

func TestJobWithoutSetupSavesAndCopiesOnlySnapshot(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.addKeylime()
	must.OK(t, os.Remove(s.Path(verifierFile))) // which would fail an archive
	dir := t.TempDir()
	makeOld(t, must.Get(s.job(s.machine, dir).Run(t.Context()))(t).Files...)
	job, copied := withCopyProgram(t, s.job(s.machine, dir), ".none")
	must.Get(job.Run(t.Context()))(t)
	if files := copied(); len(files) != 1 || !strings.HasSuffix(files[0], ".snap") {
		t.Errorf("the program has copied %q", files)
	}
	wantFiles(t, dir, copied())
}

func TestJobWorksWithRootToken(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	job := s.job(s.machine, t.TempDir())
	job.Connect = func() *openbao.Client { return s.connect(s.rootToken) }
	if files := must.Get(job.Run(t.Context()))(t).Files; len(files) != 1 {
		t.Errorf("the job has saved %q", files)
	}
}

// addStandby joins a node that serves no reads.
func (s *site) addStandby() (standby *machine, joiner *openbao.Client) {
	standby = newMachine(s.t, "bao2")
	standby.ca = s.ca
	standby.installServer("disable_standby_reads = true\n" + serverConfig)
	joiner = standby.connect("")
	joiner.Apply(openbao.Write("sys/storage/raft/join", openbao.Fields{
		"leader_api_addr": strings.Replace(s.bao.Address, serverName, "127.0.0.1", 1), "leader_tls_servername": serverName, "leader_ca_cert": s.read(caFile),
	}))
	joiner.Unseal(s.unsealKeys...)
	must.OK(s.t, joiner.Err())
	must.OK(s.t, await(standby.connect(s.rootToken), "join", func(bao *openbao.Client) bool { return bao.Read("kv/app") != nil }))
	return standby, joiner
}

func TestJobWorksOnStandbyThatServesNoReads(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	standby, joiner := s.addStandby()
	token := must.Get(s.jobToken())(t)
	job := s.job(standby, t.TempDir())
	job.Connect = func() *openbao.Client {
		return openbao.ConnectToHost(t.Context(), loopback, joiner.Address, s.Path(caFile)).WithToken(token)
	}
	must.Get(backup.Open(must.Get(job.Run(t.Context()))(t).Files[0]))(t)
}

func TestOnlyRunningOpenBaoBelongsToMachine(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	retired := newMachine(t, "keylime")
	retired.write(backup.ServerConfigFile, s.read(backup.ServerConfigFile), 0o644)
	retired.write("/opt/openbao/data/raft/raft.db", "", 0o600)
	retired.write("/opt/openbao/data/vault.db", "", 0o600)
	for m, want := range map[*machine]bool{s.machine: true, retired: false} {
		must.Get(m.SetUp(s.bao))(t)
		runs := must.Get(m.RunsOpenBao(t.Context()))(t)
		if files := s.save(t, m); runs != want || (len(files) == 2) != want {
			t.Errorf("%s runs OpenBao: %t, and saves %q", m.Name, runs, files)
		}
	}
}
