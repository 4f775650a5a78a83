// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"

	"funlab.casa/omen/internal/shared/backupstate"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/util/lists"
)

// withKeys turns the archive of a machine without OpenBao on.
func withKeys(t *testing.T, m Machine) (Machine, keyRecord) {
	identity := must.Get(age.GenerateHybridIdentity())(t)
	public, signer, err := ed25519.GenerateKey(nil)
	must.OK(t, err)
	m.Name = "keylime"
	must.OK(t, m.writeKeys(backupstate.Settings{Version: formatVersion, KeyID: "id", Recipient: identity.Recipient().String()}, signer))
	return m, keyRecord{Identity: identity.String(), PublicKey: public, Machine: m.Name}
}

func randomText(size int) string {
	text := make([]byte, size)
	rand.Read(text)
	return string(text)
}

func daysAgo(days int) time.Time { return time.Now().AddDate(0, 0, -days) }

func TestFullDiskLosesExpiredBackupsFirst(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	// Each backup has 1 MiB.
	for name, tc := range map[string]struct {
		diskSize string
		ages     []int // of the existing backups, in days
		want     []int // those that stay
		wantErr  bool
	}{
		"low space":                   {"3200k", []int{30, 20, 1}, []int{1}, false},
		"not low, but too little":     {"3900k", []int{30, 20, 1}, []int{1}, false},
		"the newest complete stays":   {"1500k", []int{30}, []int{30}, true},
		"nothing has expired":         {"2500k", []int{2, 1}, []int{2, 1}, true},
		"enough space, a failed copy": {"50m", []int{30, 20}, []int{30, 20}, true},
	} {
		t.Run(name, func(t *testing.T) {
			m, _ := withKeys(t, newMachine(t, files{ConfigDir + "/data": randomText(1 << 20)}))
			dir := t.TempDir()
			nstest.Mount(t, "tmpfs", dir, "tmpfs", 0, "size="+tc.diskSize)
			paths := map[int]string{}
			for _, days := range tc.ages {
				paths[days] = must.Get(Job{Machine: m, Dir: dir, Now: daysAgo(days)}.Run(t.Context()))(t).Files[0]
			}
			for days, path := range paths {
				must.OK(t, os.Chtimes(path, time.Time{}, daysAgo(days)))
			}
			job := Job{Machine: m, Dir: dir, Now: time.Now()}
			if tc.diskSize == "50m" {
				job.CopyTo = "false"
			}
			if _, err := job.Run(t.Context()); (err != nil) != tc.wantErr {
				t.Errorf("got the error %v", err)
			}
			if got := lists.Filter(tc.ages, func(days int) bool { return exists(paths[days]) }); !slices.Equal(got, tc.want) {
				t.Errorf("the backups of %v days ago stay, want %v", got, tc.want)
			}
		})
	}
}

func TestDatabaseCopyDoesNotFillTheDisk(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	m := newVerifier(t, false)
	sql(t, m.Path(verifierFile), "INSERT INTO quotes VALUES (randomblob(2000000))")
	nstest.Mount(t, "tmpfs", m.Path(copyParentDir), "tmpfs", 0, "size=1m")
	if _, err := collectFiles(t, m, new(Manifest)); !errors.Is(err, syscall.ENOSPC) || !strings.Contains(err.Error(), "needs 2.0 MB") {
		t.Errorf("got %v", err)
	}
}

func TestPruneKeepsWhatARestoreNeeds(t *testing.T) {
	m, _ := withKeys(t, newMachine(t, nil))
	keys := must.Get(m.readKeys())(t)
	for name, tc := range map[string]struct{ archives, snapshots, wantArchives, wantSnapshots []int }{
		"only snapshots":                {snapshots: []int{30, 20}, wantSnapshots: []int{20}},
		"a backup from the future":      {archives: []int{30, -400}, snapshots: []int{30, -400}, wantArchives: []int{30, -400}, wantSnapshots: []int{30, -400}},
		"an archive without a snapshot": {archives: []int{40, 30, 20}, snapshots: []int{40, 30}, wantArchives: []int{30}, wantSnapshots: []int{30}},
		"a snapshot without an archive": {archives: []int{30}, snapshots: []int{30, 25, 20}, wantArchives: []int{30}, wantSnapshots: []int{30, 20}},
	} {
		dir, now := t.TempDir(), time.Now()
		at := func(days int) time.Time { return now.AddDate(0, 0, -days) }
		archive := func(days int) string { return filepath.Join(dir, archiveName(m.Name, at(days))) }
		snapshot := func(days int) string { return filepath.Join(dir, snapshotName(at(days))) }
		for _, days := range tc.archives {
			var content bytes.Buffer
			must.OK(t, writeArchive(&content, keys, &Manifest{Time: at(days), OpenBao: new(OpenBaoPart)}, func(*tar.Writer) error { return nil }))
			must.OK(t, os.WriteFile(archive(days), content.Bytes(), 0o600))
		}
		for _, days := range tc.snapshots {
			must.OK(t, os.WriteFile(snapshot(days), nil, 0o600))
		}
		must.Get(prune(dir, m.Name, now.AddDate(0, 0, 15)))(t)
		archives := lists.Filter(tc.archives, func(days int) bool { return exists(archive(days)) })
		snapshots := lists.Filter(tc.snapshots, func(days int) bool { return exists(snapshot(days)) })
		if !slices.Equal(archives, tc.wantArchives) || !slices.Equal(snapshots, tc.wantSnapshots) {
			t.Errorf("%s: the archives %v and the snapshots %v stay", name, archives, snapshots)
		}
	}
}

func decrypt(t *testing.T, path string, record keyRecord) []byte {
	t.Helper()
	stub := baostub.Start(t)
	stub.Set(keyPath("id"), record)
	var plain bytes.Buffer
	must.OK(t, must.Get(Open(path))(t).Decrypt(stub.Client, &plain))
	return plain.Bytes()
}

func TestArchiveIsCompressedAcrossPolicies(t *testing.T) {
	policy := randomText(1 << 20)
	contents := files{}
	for i := range 8 {
		contents[fmt.Sprint(ConfigDir, "/policy", i)] = policy
	}
	m, record := withKeys(t, newMachine(t, contents))
	path := must.Get(Job{Machine: m, Dir: t.TempDir(), Now: time.Now()}.Run(t.Context()))(t).Files[0]
	if size := must.Get(os.Stat(path))(t).Size(); size > 2<<20 {
		t.Errorf("the archive has %d bytes", size)
	}
	if count := bytes.Count(decrypt(t, path, record), []byte(policy)); count != 8 {
		t.Errorf("the tar file has %d plain policies", count)
	}
}

func TestUncompressedArchiveOpens(t *testing.T) {
	m, record := withKeys(t, newMachine(t, nil))
	keys := must.Get(m.readKeys())(t)
	var encrypted, archive bytes.Buffer
	encrypter := must.Get(age.Encrypt(&encrypted, keys.recipient))(t)
	must.Get(io.WriteString(encrypter, "the tar file"))(t)
	must.OK(t, encrypter.Close())
	manifest := fmt.Appendf(nil, `{"version":1,"key_id":"id","machine":"keylime","time":"2027-01-09T02:30:00Z","files_sha256":"%x"}`, sha256.Sum256(encrypted.Bytes()))
	writer := zip.NewWriter(&archive)
	for name, content := range map[string][]byte{"files.tar.age": encrypted.Bytes(), "manifest.json": manifest, "manifest.sig": ed25519.Sign(keys.signer, manifest)} {
		must.Get(must.Get(writer.Create(name))(t).Write(content))(t)
	}
	must.OK(t, writer.Close())
	must.OK(t, os.WriteFile(m.Path("/old.zip"), archive.Bytes(), 0o600))
	if got := string(decrypt(t, m.Path("/old.zip"), record)); got != "the tar file" {
		t.Errorf("got %q", got)
	}
}

func TestCopyTargetIsProgramOrForSCP(t *testing.T) {
	for target, want := range map[string]bool{
		"backup:": true, "ada@backup:dir/sub": true, "[2001:db8::1]:dir": true, "scp://backup:2222/dir": true,
		"/usr/local/bin/copy": false, "./a:b": false, "copy": false, ":copy": false,
	} {
		if got := isSCPTarget(target); got != want {
			t.Errorf("%s: got %t", target, got)
		}
	}
}

func TestMovedBackupLeavesRecord(t *testing.T) {
	m, _ := withKeys(t, newMachine(t, nil))
	dir := t.TempDir()
	must.Get(Job{Machine: m, Dir: dir, CopyTo: "rm", Now: time.Now()}.Run(t.Context()))(t)
	if entries := must.Get(os.ReadDir(dir))(t); len(entries) != 1 || entries[0].Name() != ".moved" {
		t.Errorf("the directory has %v", entries)
	}
}

func TestOnlyBackupsOfChangesAreThinned(t *testing.T) {
	m, _ := withKeys(t, newMachine(t, nil))
	keys := must.Get(m.readKeys())(t)
	dir, midnight := t.TempDir(), time.Now().Truncate(day).Add(-3*day)
	at := func(hour int) time.Time { return midnight.Add(time.Duration(hour) * time.Hour) }
	archive := func(hour int) string { return filepath.Join(dir, archiveName(m.Name, at(hour))) }
	nightly, incomplete := []int{2, 23}, []int{12, 30, 31}
	caused := append([]int{10, 11, 50, 60, 61, 62}, incomplete...)
	var state changesState
	for _, hour := range slices.Concat(nightly, caused) {
		manifest := &Manifest{Time: at(hour)}
		if slices.Contains(incomplete, hour) {
			manifest.Failed = []string{"a part"}
		}
		var content bytes.Buffer
		must.OK(t, writeArchive(&content, keys, manifest, func(*tar.Writer) error { return nil }))
		must.OK(t, os.WriteFile(archive(hour), content.Bytes(), 0o600))
		if slices.Contains(caused, hour) {
			state.Runs = append(state.Runs, period{at(hour), at(hour).Add(time.Minute)})
		}
	}
	state.Version = formatVersion
	must.OK(t, m.writeChanges(state))
	if _, err := (Job{Machine: m, Dir: dir, Now: at(80), CopyTo: "/bin/false"}).Run(t.Context()); err == nil {
		t.Error("the copy has not failed")
	}
	deleted := lists.Filter(slices.Concat(nightly, caused), func(hour int) bool { return !exists(archive(hour)) })
	if !slices.Equal(deleted, []int{10, 50, 12}) {
		t.Errorf("the backups of the hours %v are deleted", deleted)
	}
}
