// SPDX-License-Identifier: Apache-2.0

package systemtrust

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

const localCAs = "/usr/local/share/ca-certificates"

// newStore returns an empty store in a temporary directory. Its pinned root can sign for any name.
func newStore(t *testing.T) *Store {
	t.Helper()
	dir := t.TempDir()
	s := &Store{RootDir: dir, StateDir: dir + "/state", Log: slog.New(slog.DiscardHandler)}
	writeFile(t, dir+localCAs+"/other.crt", "")
	writeFile(t, dir+"/root.pem", string(testca.NewRootOnly(t, "root").RootPEM))
	must.OK(t, os.MkdirAll(dir+"/usr/sbin", 0o755))
	must.OK(t, os.Symlink("/bin/true", dir+"/usr/sbin/update-ca-certificates"))
	s.Config = s.configWith(t, program.TrustAnyName)
	s.loadRoots(t)
	return s
}

func (s *Store) configWith(t *testing.T, profile string) *config.Config {
	t.Helper()
	text := fmt.Sprintf("[openbao]\naddresses = \"https://bao.example.test\"\nrole = \"hosts\"\nca_file = %[1]q\n[pki]\nanchor = %[1]q\n[[secret]]\nname = \"wifi\"\n", s.RootDir+"/root.pem")
	if profile != "" {
		text += fmt.Sprintf("[[certificate]]\nname = \"trust\"\nprofile = %q\n", profile)
	}
	writeFile(t, s.RootDir+"/agent.toml", text)
	return must.Get(config.Load(s.RootDir + "/agent.toml"))(t)
}

func (s *Store) loadRoots(t *testing.T) {
	t.Helper()
	tracker := &trust.Tracker{Config: s.Config, StateDir: s.StateDir, Log: s.Log}
	snapshot := must.Get(tracker.Load(true))(t)
	s.Trust = &snapshot
}

func (s *Store) recordPath() string { return filepath.Join(s.StateDir, RecordFile) }

func TestSyncKeepsOnlyEligibleRoots(t *testing.T) {
	var s *Store
	onDisk := func(profile string, err error) {
		s.LoadConfig = func() (*config.Config, error) { return s.configWith(t, profile), err }
	}
	unload := func() { s.Trust = new(trust.Snapshot) }
	for name, tc := range map[string]struct {
		profile   string
		change    func()
		wantRoots int
		wantErr   string
	}{
		"unchanged":               {program.TrustAnyName, func() {}, 1, ""},
		"no constraints":          {program.Trust, func() {}, 0, "can sign for any name"},
		"roots are not loaded":    {program.TrustAnyName, unload, 1, ""},
		"no profile":              {"", func() {}, 0, ""},
		"no profile and no roots": {"", unload, 0, ""},
		"newer agent.toml":        {"", func() { onDisk(program.TrustAnyName, nil) }, 1, ""},
		"same agent.toml":         {"", func() { onDisk("", nil) }, 0, ""},
		"invalid agent.toml":      {"", func() { onDisk(program.TrustAnyName, errors.New("invalid")) }, 0, ""},
		"corrupt record":          {"", func() { writeFile(t, s.recordPath(), "{") }, 0, ""},
		"unreadable record":       {"", func() { makeUnreadable(t, s.recordPath()) }, 1, "symbolic links"},
		"root of Keylime's clients": {program.TrustAnyName, func() {
			s.Config.Keylime.ClientCA = s.Config.PKI.Anchor
			s.loadRoots(t)
		}, 0, "client certificates"},
	} {
		s = newStore(t)
		must.OK(t, s.Sync(t.Context()))
		s.Config = s.configWith(t, tc.profile)
		tc.change()
		if !s.InUse() {
			t.Errorf("%s: the store is not in use", name)
		}
		err := s.Sync(t.Context())
		if got := len(s.installedRoots()); got != tc.wantRoots || (err == nil) != (tc.wantErr == "") || !strings.Contains(fmt.Sprint(err), tc.wantErr) {
			t.Errorf("%s: got %d roots and the error %v", name, got, err)
		}
	}
}

func TestRecordIsRemovedOnlyWhenEmpty(t *testing.T) {
	for name, r := range map[string]record{
		"empty":   {},
		"profile": {Profile: program.Trust},
		"failure": {Failure: "no space"},
		"pending": {Changed: []string{"omen-01234567.crt"}},
	} {
		r.path = filepath.Join(t.TempDir(), RecordFile)
		writeFile(t, r.path, "{}")
		must.OK(t, r.Note(r.Changed))
		if kept := statedir.MayExist(r.path); kept != (name != "empty") {
			t.Errorf("%s: the record is kept: %t", name, kept)
		}
	}
}

func TestStoreIsEmptyOnlyAfterClear(t *testing.T) {
	for name, prepare := range map[string]func(*Store){
		"root without record": func(s *Store) {
			must.OK(t, s.Sync(t.Context()))
			must.OK(t, os.Remove(s.recordPath()))
		},
		"pending removal": func(s *Store) { writeFile(t, s.recordPath(), `{"pending": ["omen-01234567.crt"]}`) },
		"unreadable root": func(s *Store) {
			must.OK(t, os.Symlink(strings.Repeat("x", 300), s.RootDir+localCAs+"/omen-01234567.crt")) // fails with ENAMETOOLONG
		},
	} {
		s := newStore(t)
		prepare(s)
		s.Config = s.configWith(t, "")
		if s.CheckEmpty() == nil || s.Inspect().Err == nil {
			t.Errorf("%s: the store counts as empty", name)
		}
		must.Get(s.Clear(t.Context()))(t)
		if err := s.CheckEmpty(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must.OK(t, os.WriteFile(path, []byte(text), 0o644))
}

// makeUnreadable replaces a file with a symlink loop, which even root cannot open.
func makeUnreadable(t *testing.T, path string) {
	t.Helper()
	must.OK(t, os.RemoveAll(path))
	must.OK(t, os.Symlink(filepath.Base(path), path))
}

func TestUnchangedRecordIsNotRewritten(t *testing.T) {
	s := newStore(t)
	must.OK(t, s.Sync(t.Context()))
	before := must.Get(os.Stat(s.recordPath()))(t)
	must.OK(t, s.Sync(t.Context()))
	if after := must.Get(os.Stat(s.recordPath()))(t); !os.SameFile(before, after) {
		t.Error("the record was replaced")
	}
}
