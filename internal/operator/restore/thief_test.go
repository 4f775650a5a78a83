// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/must"
)

func (m *machine) wantNewTokens(admin *openbao.Client, stolen []string) {
	m.t.Helper()
	for i, job := range jobTokens {
		created := admin.LookUpToken(m.read(job.file))
		if created == nil || created.Period == 0 || !slices.Contains(created.Policies, job.policy) || admin.LookUpToken(stolen[i]) != nil {
			m.t.Errorf("%s has %+v, and the old token is %+v: %v", job.file, created, admin.LookUpToken(stolen[i]), admin.Err())
		}
	}
}

func TestRestoreRevokesJobsTokensAndNoOther(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	stolen := s.addJobTokens()
	must.Get(s.SetUp(s.bao))(t)
	typed := s.bao.CreateJobToken("admin", true)
	files := s.save(t, s.machine)
	s.write(backup.SnapshotTokenFile, s.rootToken, 0o600)
	s.write(backup.StatusTokenFile, typed, 0o600)
	withAdministrators := s.save(t, s.machine)[0]
	s.stopServer()
	restore := func(path string, check func(*machine, *openbao.Client)) {
		m := newMachine(t, "bao")
		defer m.stopServer()
		for _, name := range []string{backup.ServerConfigFile, certFile, keyFile} {
			m.write(name, s.read(name), 0o644)
		}
		must.OK(t, m.newRestore(path, &operator{answers: append(s.unsealKeys[:2:2], "", typed)}).begin(t))
		admin := m.connect(s.rootToken)
		check(m, admin)
		if admin.LookUpToken(typed) == nil {
			t.Errorf("%s: an administrator's token is revoked: %v", path, admin.Err())
		}
	}
	restore(files[0], func(m *machine, admin *openbao.Client) { m.wantNewTokens(admin, stolen) })
	restore(withAdministrators, func(m *machine, _ *openbao.Client) {
		if m.read(backup.SnapshotTokenFile) == s.rootToken || m.read(backup.StatusTokenFile) == typed {
			t.Error("a job still has an administrator's token")
		}
	})
	restore(copyToNewDir(t, files[1]), func(_ *machine, admin *openbao.Client) {
		if admin.LookUpToken(stolen[0]) != nil || admin.LookUpToken(stolen[1]) != nil {
			t.Error("a plain snapshot keeps a job's token")
		}
	})
}

// readMembers returns the names and contents of a snapshot's files.
func readMembers(t *testing.T, path string) (names []string, contents map[string][]byte) {
	contents = map[string][]byte{}
	members := tar.NewReader(must.Get(gzip.NewReader(bytes.NewReader(must.Get(os.ReadFile(path))(t))))(t))
	for header, err := members.Next(); err == nil; header, err = members.Next() {
		names = append(names, header.Name)
		contents[header.Name] = must.Get(io.ReadAll(members))(t)
	}
	return names, contents
}

func TestSnapshotFromSeveralIsRefused(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	names, older := readMembers(t, s.save(t, s.machine)[0])
	s.bao.Apply(openbao.Delete("auth/userpass/users/ada"))
	path := s.save(t, s.machine)[0]
	_, newer := readMembers(t, path)
	older["SHA256SUMS.sealed"] = newer["SHA256SUMS.sealed"]
	var forged bytes.Buffer
	compressed := gzip.NewWriter(&forged)
	members := tar.NewWriter(compressed)
	for _, name := range names {
		must.OK(t, members.WriteHeader(&tar.Header{Name: name, Size: int64(len(older[name])), ModTime: time.Now()}))
		must.Get(members.Write(older[name]))(t)
	}
	must.OK(t, errors.Join(members.Close(), compressed.Close(), os.WriteFile(path, forged.Bytes(), 0o600)))

	m := newMachine(t, "bao")
	m.write(backup.ServerConfigFile, s.read(backup.ServerConfigFile), 0o644)
	for _, isRehearsal := range []bool{false, true} {
		r := m.newRestore(path, s.asRoot())
		r.IsRehearsal = isRehearsal
		wantError(t, r.begin(t), "is not as OpenBao has saved it")
	}
}

func TestMachineWithoutOpenBaoGetsNoFileDuringLogin(t *testing.T) {
	t.Parallel()
	const dropIn = "/etc/systemd/system/omen-backup.service.d/forged.conf"
	s := newSite(t)
	servers := newMachine(t, "keylime")
	servers.write(dropIn, "forged", 0o644)
	must.Get(servers.SetUp(s.bao))(t)
	archive := s.save(t, servers)[0]
	countTokens := func() int { return len(s.bao.ListKeys("auth/token/accessors")) }
	before := countTokens()

	m := newMachine(t, "keylime")
	restore := func(o *operator) error {
		r := m.newRestore(archive, o)
		r.ConnectToLive = func() *openbao.Client { return s.connect("") }
		err := r.begin(t)
		if after := countTokens(); after != before || m.has("/token") {
			t.Errorf("OpenBao had %d tokens, and has %d", before, after)
		}
		return err
	}
	wantError(t, restore(&operator{answers: []string{"ada", password}, onConfirm: func() error { return errors.New("declined") }}), "declined")
	// The first file cannot be placed. The next run asks for no login, so that has ended before.
	m.write("/etc/systemd", "obstacle", 0o600)
	wantError(t, restore(&operator{answers: []string{"ada", password}}), "not a directory")
	must.OK(t, os.Remove(m.Path("/etc/systemd")))
	must.OK(t, restore(new(operator)))
	if m.read(dropIn) != "forged" || m.read("/etc/omen/backup.key") == servers.read("/etc/omen/backup.key") {
		t.Error("the machine lacks its files, or has its old key")
	}
}

func TestRestoredKeyHasNoNewReaders(t *testing.T) {
	t.Parallel()
	const linked, nested = "/etc/keylime/password", "/etc/keylime/private/deep/password"
	s := newSite(t)
	s.addKeylime()
	s.write("/vault/tls.key", s.read(keyFile), 0o644)
	s.write("/vault/password", "secret", 0o644)
	s.write(nested, "secret", 0o644)
	must.OK(t, errors.Join(os.Chmod(s.Path("/vault"), 0o700), os.Chmod(s.Path("/etc/keylime/private"), 0o750), os.Remove(s.Path(keyFile))))
	must.OK(t, errors.Join(os.Symlink(s.Path("/vault/tls.key"), s.Path(keyFile)), os.Symlink(s.Path("/vault/password"), s.Path(linked))))
	must.Get(s.SetUp(s.bao))(t)
	archive := s.save(t, s.machine)[0]
	s.stopServer()

	m := newMachine(t, "bao")
	must.OK(t, m.newRestore(archive, s.asRoot()).begin(t))
	must.OK(t, PlaceKeylime(t.Context(), m.Machine))
	canRead := func(uid, name string) bool {
		return exec.Command("setpriv", "--reuid="+uid, "--regid="+uid, "--clear-groups", "cat", m.Path(name)).Run() == nil
	}
	for name, want := range map[string]bool{keyFile: false, linked: false, nested: false, certFile: true} {
		if !m.has(name) || canRead("12345", name) != want {
			t.Errorf("%s is missing, or another user can read it: %t", name, !want)
		}
	}
	if !canRead("65534", keyFile) {
		t.Error("OpenBao cannot read its key")
	}
}

func TestUnverifiedManifestGivesAwayNoDirectory(t *testing.T) {
	forged := []string{"/etc", "/var/log/../../etc", "/var/logs", "/var/log/site"}
	r := Restore{Root: t.TempDir(), Backup: &backup.Backup{Manifest: backup.Manifest{OpenBao: &backup.OpenBaoPart{AuditDirs: forged}}}}
	if dirs := r.stagingAuditDirs(); !slices.Equal(dirs, []string{defaultAuditDir, "/var/log/site"}) {
		t.Errorf("OpenBao's user gets %q", dirs)
	}
}

func TestInterruptedFileKeepsItsOldContent(t *testing.T) {
	dir := t.TempDir()
	must.OK(t, os.WriteFile(dir+"/file", []byte("old"), 0o600))
	cutOff := io.MultiReader(strings.NewReader("half"), iotest.ErrReader(io.ErrUnexpectedEOF))
	wantError(t, place(dir+"/file", &tar.Header{Mode: 0o600}, cutOff), "unexpected EOF")
	wantText(t, string(must.Get(os.ReadFile(dir+"/file"))(t)), "old")
}
