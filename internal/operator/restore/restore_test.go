// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"archive/zip"
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

const sshKey = "-----BEGIN OPENSSH PRIVATE KEY-----\nssh-secret\n"

// appliedFleets has the contents "applied-fleet" and, for another site, "staging".
const appliedFleets = `{"version":1,"files":[{"address":"https://bao:8200","namespace":"","path":"/home/ada/fleet.toml","content":"YXBwbGllZC1mbGVldA=="},` +
	`{"address":"https://staging:8200","namespace":"","path":"/root/staging.toml","content":"c3RhZ2luZw=="}]}`

// newFullSite returns a site whose machine has one of each kind of file, and its backup.
func newFullSite(t *testing.T) (s *site, archive, snapshot string) {
	s = newSite(t)
	s.addKeylime()
	s.write("/etc/keylime/verifier.conf.d/50-omen.conf", managedDropIn(), 0o644)
	s.write("/etc/keylime/certs/verifier.key", "old-tpm-key", 0o600)
	s.write("/etc/omen/backup.env", "BAO_ADDR=https://bao:8200\nOMEN_BACKUP_COPY=/usr/local/bin/copy\nOMEN_ALERT=\"/usr/local/bin/alert\"\n", 0o600)
	s.write("/etc/omen/status.token", "token-of-the-timer", 0o600)
	s.write("/etc/omen/copy-key", sshKey, 0o600)
	s.write("/usr/local/bin/copy", "#!/bin/sh\n# site-password\n", 0o750)
	s.write("/usr/local/bin/alert", "the old alert program", 0o755)
	s.write("/srv/fleet.toml", "edited since", 0o600)
	s.write(backup.AppliedFleetsFile, appliedFleets, 0o600)
	must.Get(s.SetUp(s.bao))(t)
	files := s.save(t, s.machine)
	return s, files[0], files[1]
}

func TestRestoreBringsMachineBack(t *testing.T) {
	t.Parallel()
	s, archive, snapshot := newFullSite(t)
	s.bao.Apply(openbao.Write("kv/app", openbao.Fields{"value": "later"}))
	storage := must.Get(io.ReadAll(must.Get(gzip.NewReader(bytes.NewReader(must.Get(os.ReadFile(snapshot))(t))))(t)))(t)
	stored := string(must.Get(os.ReadFile(archive))(t)) + string(storage)
	wantText(t, stored, "user/ada") // the paths in OpenBao's storage are not encrypted
	for _, secret := range []string{
		"PRIVATE KEY", "token-of-the-timer", "site-password", "applied-fleet", "registered-agent", "AGE-SECRET",
		"from the backup", password, s.rootToken, s.unsealKeys[0],
	} {
		if strings.Contains(stored, secret) {
			t.Errorf("the backup reveals %q", secret)
		}
	}
	s.stopServer()

	m := newMachine(t, "bao.example.test")
	m.write("/usr/local/bin/alert", "from a package", 0o755)
	o := &operator{answers: append(s.unsealKeys[:2:2], "ada", password)}
	o.onConfirm = func() error {
		wantText(t, o.transcript.String(), "can log in again", "3 days old", "/etc/omen/copy-key, which has an SSH key")
		if m.server != nil || m.has(backup.ServerConfigFile) {
			t.Error("the machine has changed before the confirmation")
		}
		return nil
	}
	m.startErr = errors.New("interrupted")
	wantError(t, m.newRestore(snapshot, o).begin(t), "interrupted")
	m.startErr = nil

	// The next run keeps what the operator has corrected in between, and needs no second confirmation.
	m.write("/etc/omen/backup.env", "corrected", 0o600)
	o = s.asRoot()
	o.onConfirm = func() error { return errors.New("asked again") }
	must.OK(t, m.newRestore(archive, o).begin(t))
	must.OK(t, PlaceKeylime(t.Context(), m.Machine))

	bao := m.connect(m.read("/token"))
	if value := bao.Read("kv/app")["value"]; value != "from the backup" {
		t.Errorf("the secret is %q: %v", value, bao.Err())
	}
	peers := openbao.Get[struct {
		Config struct{ Servers []struct{ Address string } }
	}](bao, "sys/storage/raft/configuration").Config.Servers
	if len(peers) != 1 || !strings.Contains(m.read(backup.ServerConfigFile), `"https://`+peers[0].Address+`"`) {
		t.Errorf("the cluster's members are %v", peers)
	}
	wantText(t, m.read("/var/log/elsewhere/audit.log"), "kv/app")
	for name, want := range map[string]string{
		keyFile: s.read(keyFile), caFile: s.read(caFile), "/root/fleet.toml": "applied-fleet", "/root/staging.toml": "staging",
		"/etc/omen/backup.env": "corrected",
		"/usr/local/bin/copy":  s.read("/usr/local/bin/copy"), "/usr/local/bin/alert": "from a package",
		"/etc/keylime/verifier.conf.d/10-site.conf": s.read("/etc/keylime/verifier.conf.d/10-site.conf"),
	} {
		if got := m.read(name); got != want {
			t.Errorf("%s has %q, want %q", name, got, want)
		}
	}
	for name, want := range map[string]os.FileMode{keyFile: 0o600, "/usr/local/bin/copy": 0o750, "/token": 0o600} {
		if got := must.Get(os.Stat(m.Path(name)))(t).Mode(); got != want {
			t.Errorf("%s has the mode %v, want %v", name, got, want)
		}
	}
	for _, name := range []string{"/etc/omen/copy-key", "/etc/omen/backup.key", backup.StatusTokenFile, "/home/ada", "/etc/keylime/certs", "/etc/keylime/verifier.conf.d/50-omen.conf"} {
		if m.has(name) {
			t.Errorf("%s was restored", name)
		}
	}
	restored := backup.RestoredDataDir + "/" + backup.VerifierDatabase
	if got, want := m.sql(restored, "SELECT * FROM verifiermain"), "0|0||ima.validation.ima-ng.not_in_allowlist|9|{}"; got != want {
		t.Errorf("the verifier's record is %q, want %q", got, want)
	}
	wantText(t, m.sql(restored, "PRAGMA journal_mode"), "wal")
	m.sql(restored, "UPDATE verifiermain SET last_event_id = 'newer'")
	must.OK(t, PlaceKeylime(t.Context(), m.Machine))
	wantText(t, m.sql(restored, "SELECT * FROM verifiermain"), "newer")

	other := m.newRestore(archive, s.asRoot())
	other.Backup = must.Get(backup.Open(copyToNewDir(t, snapshot)))(t)
	wantError(t, other.begin(t), "unfinished restore")

	m.finish(bao, o)
	wantText(t, o.transcript.String(), "3 days old", "Next steps:\n1. Repeat", "--file /root/fleet.toml", "may be outdated", backup.RestoredDataDir)
	if m.has(stateDir) {
		t.Errorf("%s is left", stateDir)
	}
	err := m.newRestore(archive, s.asRoot()).begin(t)
	wantError(t, err, "already has data")
	wantText(t, errhint.Of(err), "--in-place")
}

func copyToNewDir(t *testing.T, paths ...string) (first string) {
	dir := t.TempDir()
	for _, path := range paths {
		must.OK(t, os.WriteFile(filepath.Join(dir, filepath.Base(path)), must.Get(os.ReadFile(path))(t), 0o600))
	}
	return filepath.Join(dir, filepath.Base(paths[0]))
}

// rewriteArchive replaces the members of an archive with what edit returns.
func rewriteArchive(t *testing.T, path string, edit func(name string, content []byte) []byte) {
	original := must.Get(zip.OpenReader(path))(t)
	defer original.Close()
	var buffer bytes.Buffer
	edited := zip.NewWriter(&buffer)
	for _, member := range original.File {
		content := must.Get(io.ReadAll(must.Get(member.Open())(t)))(t)
		must.Get(must.Get(edited.Create(member.Name))(t).Write(edit(member.Name, content)))(t)
	}
	must.OK(t, edited.Close())
	must.OK(t, os.WriteFile(path, buffer.Bytes(), 0o600))
}

func TestRestoreChangesNothingUntilConfirmed(t *testing.T) {
	t.Parallel()
	s, archive, snapshot := newFullSite(t)
	for name, tc := range map[string]struct {
		edit func(*Restore, *operator)
		want string
	}{
		"wrong key": {func(_ *Restore, o *operator) { o.answers[0] = strings.Repeat("A", len(s.unsealKeys[0])) }, "the unseal key is wrong"},
		"one key twice": {func(_ *Restore, o *operator) {
			o.answers = []string{o.answers[0], o.answers[0], o.answers[1], "guest", password}
		}, "not an administrator's"},
		"no administrator":                 {func(_ *Restore, o *operator) { o.answers[2], o.answers[3] = "guest", password }, "not an administrator's"},
		"declined":                         {func(_ *Restore, o *operator) { o.onConfirm = func() error { return errors.New("declined") } }, "declined"},
		"other host name":                  {func(r *Restore, _ *operator) { r.Name = "web3" }, `this machine is called "web3"`},
		"snapshot swapped after its check": {func(r *Restore, _ *operator) { r.Backup.SnapshotPath = s.save(t, s.machine)[1] }, "is not the snapshot of this backup"},
		"edited manifest": {func(r *Restore, _ *operator) {
			edited := copyToNewDir(t, archive, snapshot)
			rewriteArchive(t, edited, func(_ string, content []byte) []byte {
				return bytes.Replace(content, []byte("copy-key"), []byte("copy-kez"), 1)
			})
			r.Backup = must.Get(backup.Open(edited))(t)
		}, "signature is wrong"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, "bao")
			o := s.asRoot()
			r := m.newRestore(archive, o)
			tc.edit(r, o)
			wantError(t, r.begin(t), tc.want)
			m.wantUnchanged()
		})
	}
	for _, file := range []string{
		"/opt/openbao/data/vault.db", "/var/lib/keylime/cv_data.sqlite", "/etc/containers/systemd/keylime_verifier.container",
		"/etc/omen-agent/joined", "/etc/omen/backup.json", "/srv/raft/vault.db",
	} {
		m := newMachine(t, "bao")
		m.write(backup.ServerConfigFile, `storage "raft" { path = "/srv/raft" }`, 0o644)
		m.write(file, "data", 0o600)
		wantError(t, m.newRestore(archive, s.asRoot()).begin(t), file)
	}
}

func TestRestoreKeepsDataAtRestoredStoragePath(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	must.Get(s.SetUp(s.bao))(t)
	s.write(backup.ServerConfigFile, strings.Replace(s.read(backup.ServerConfigFile), "/opt/openbao/data", "/srv/raft", 1), 0o644)
	m := newMachine(t, "bao")
	m.write("/srv/raft/vault.db", "data", 0o600)
	wantError(t, m.newRestore(s.save(t, s.machine)[0], s.asRoot()).begin(t), "already has data: /srv/raft/vault.db")
}

func TestRehearsalChecksEachMachineAndKeepsNothing(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	servers := newMachine(t, "keylime")
	servers.addKeylime()
	must.Get(s.SetUp(s.bao))(t)
	must.Get(servers.SetUp(s.bao))(t)
	archive := copyToNewDir(t, append(s.save(t, s.machine), s.save(t, servers)...)...)

	spare := newMachine(t, "spare")
	rehearse := func(path string) (string, error) {
		o := s.asRoot()
		r := spare.newRestore(path, o)
		r.IsRehearsal = true
		err := r.begin(t)
		spare.wantUnchanged()
		return o.transcript.String(), err
	}
	transcript, err := rehearse(archive)
	must.OK(t, err)
	wantText(t, transcript, "The backup of bao decrypts", "The backup of keylime decrypts", "has succeeded")

	must.OK(t, os.Remove(servers.Path(verifierFile)))
	_, err = s.job(servers, filepath.Dir(archive)).Run(t.Context())
	wantError(t, err, "Keylime's databases")
	transcript, err = rehearse(archive)
	wantError(t, err, "lacks the parts")
	wantText(t, transcript, "it lacks Keylime's databases")
}

func TestRestoreOfKeylimeMachineUsesLiveOpenBao(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	servers := newMachine(t, "keylime")
	servers.addKeylime()
	must.Get(servers.SetUp(s.bao))(t)
	job := s.job(servers, t.TempDir())
	job.Connect = nil // the machine has no token
	archive := must.Get(job.Run(t.Context()))(t).Files[0]

	m := newMachine(t, "keylime")
	r := m.newRestore(archive, &operator{answers: []string{"ada", password}})
	r.ConnectToLive = func() *openbao.Client { return s.connect("") }
	must.OK(t, r.begin(t))
	must.OK(t, PlaceKeylime(t.Context(), m.Machine))
	wantText(t, m.sql(backup.RestoredDataDir+"/reg_data.sqlite", "SELECT * FROM registrarmain"), "registered-agent")
	if m.server != nil {
		t.Error("the restore has started an OpenBao")
	}
}

func TestPlainSnapshotIsRestoredWithMachinesConfiguration(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	files := s.save(t, s.machine)
	if len(files) != 1 {
		t.Fatalf("a job without keys has saved %q", files)
	}
	s.stopServer()
	m := newMachine(t, "bao")
	wantError(t, m.newRestore(files[0], s.asRoot()).begin(t), `the audit log "/var/log/elsewhere/audit.log" that the snapshot names`)
	for _, name := range []string{backup.ServerConfigFile, certFile, keyFile} {
		m.write(name, s.read(name), 0o644)
	}
	o := s.asRoot()
	must.OK(t, m.newRestore(files[0], o).begin(t))
	wantText(t, o.transcript.String(), "A plain snapshot lacks", "minutes old")
	if bao := m.connect(s.rootToken); bao.Read("kv/app") == nil {
		t.Errorf("the secret is missing: %v", bao.Err())
	}
}
