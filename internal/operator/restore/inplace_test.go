// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/restoregap"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

const dataDir = "/opt/openbao/data"

func (s *site) inPlace(path string, o *operator) *Restore {
	r := s.newRestore(path, o)
	r.IsInPlace = true
	return r
}

func (m *machine) storageSetAside() []string {
	return must.Get(filepath.Glob(m.Path(dataDir + "/before-restore-*/vault.db")))(m.t)
}

func TestRestoreInPlaceReplacesOnlyDamagedStorage(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.addKeylime()
	stolen := s.addJobTokens()
	must.Get(s.SetUp(s.bao))(t)
	archive := s.save(t, s.machine)[0]
	s.stopServer()
	kept := map[string]string{"/etc/keylime/verifier.conf.d/10-site.conf": "newer", verifierFile: "newer", dataDir + "/notes": "the site's", caFile: "newer"}
	for name, content := range kept {
		s.write(name, content, 0o600)
	}
	s.write(dataDir+"/vault.db", "damaged", 0o600)
	s.keyShares = []string{strings.Repeat("A", 44), strings.Repeat("B", 44)}

	o := s.asRoot()
	must.OK(t, s.inPlace(archive, o).begin(t))
	must.OK(t, PlaceKeylime(t.Context(), s.Machine))
	bao := s.connect(s.rootToken)
	s.finish(bao, o)
	wantText(t, o.transcript.String(), "Auto-unseal no longer fits", "earlier storage is in", "Copies of the old ones no longer work", "other clients")
	if bao.Read("kv/app") == nil {
		t.Errorf("the secret is missing: %v", bao.Err())
	}
	for name, want := range kept {
		if got := s.read(name); got != want {
			t.Errorf("%s has %q", name, got)
		}
	}
	if aside := s.storageSetAside(); len(aside) != 1 || string(must.Get(os.ReadFile(aside[0]))(t)) != "damaged" {
		t.Errorf("the earlier storage is in %q", aside)
	}
	s.wantNewTokens(bao, stolen)
}

// After the machine has got new keys, only its storage shows that an older backup is its own.
func TestRestoreInPlaceGoesBackAndKeepsEachEarlierStorage(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	must.Get(s.SetUp(s.bao))(t)
	archive := s.save(t, s.machine)[0]
	must.OK(t, os.Remove(s.Path("/etc/omen/backup.key")))
	must.Get(s.SetUp(s.bao))(t)
	s.bao.Apply(openbao.Write("kv/later", openbao.Fields{"value": "later"}))
	s.keyShares = s.unsealKeys

	// A directory in place of that file stops the first run after the move. OpenBao then starts with empty storage.
	o := s.asRoot()
	o.onConfirm = func() error { return os.MkdirAll(s.Path(restoregap.PendingFile+"/obstacle"), 0o700) }
	wantError(t, s.inPlace(archive, o).begin(t), "gap")
	must.OK(t, os.RemoveAll(s.Path(restoregap.PendingFile)))
	s.write(dataDir+"/vault.db", "empty", 0o600)
	wantError(t, s.newRestore(archive, s.asRoot()).begin(t), "unfinished restore")

	o = &operator{answers: []string{"", s.rootToken}} // auto-unseal has the keys
	must.OK(t, s.inPlace(archive, o).begin(t))
	bao := s.connect(s.rootToken)
	s.finish(bao, o)
	if bao.Read("kv/app") == nil || bao.Read("kv/later") != nil || strings.Contains(o.transcript.String(), "uto-unseal") {
		t.Errorf("%v\n%s", bao.Err(), &o.transcript)
	}
	hasLater := func(path string) bool { return bytes.Contains(must.Get(os.ReadFile(path))(t), []byte("/later")) }
	if aside := s.storageSetAside(); len(aside) != 2 || !slices.ContainsFunc(aside, hasLater) {
		t.Errorf("the earlier storage is in %q", aside)
	}
}

func TestRestoreInPlaceRefusesBeforeItStopsOpenBao(t *testing.T) {
	t.Parallel()
	s, other := newSite(t), newSite(t)
	s.addJobTokens()
	servers := newMachine(t, "keylime")
	for _, setUp := range []func() (bool, error){
		func() (bool, error) { return s.SetUp(s.bao) }, func() (bool, error) { return other.SetUp(other.bao) }, func() (bool, error) { return servers.SetUp(s.bao) },
	} {
		must.Get(setUp())(t)
	}
	own, foreign := s.save(t, s.machine), other.save(t, other.machine)
	config := s.read(backup.ServerConfigFile)
	for _, tc := range []struct {
		path, want string
		edit       func(*Restore, *operator)
	}{
		{foreign[0], "another site's", nil},
		{copyToNewDir(t, foreign[1]), "another site's", nil},
		{s.save(t, servers)[0], "does not have", nil},
		{own[0], "the unseal key is wrong", func(_ *Restore, o *operator) { o.answers[0] = other.unsealKeys[0] }},
		{own[0], "not an administrator's", func(_ *Restore, o *operator) { o.answers[3] = other.rootToken }},
		{copyToNewDir(t, own[1]), "declined", func(_ *Restore, o *operator) { o.onConfirm = func() error { return errors.New("declined") } }},
		{own[0], "of memory", func(r *Restore, _ *operator) { r.procDir = withFreeMemory(t, 100_000) }},
		{own[0], "of disk space", func(r *Restore, _ *operator) { r.procDir, r.Backup.SnapshotSize = withFreeMemory(t, 1<<45), 1<<50 }},
		{own[0], "node of a cluster", func(*Restore, *operator) {
			s.write(backup.ServerConfigFile, strings.Replace(config, "  path ", "  retry_join { leader_api_addr = \"https://bao2:8200\" }\n  path ", 1), 0o644)
		}},
		{own[0], "another program still uses", func(*Restore, *operator) { s.ignoresStop = true }},
		// That run was confirmed, but has changed nothing. So the next one checks again.
		{own[0], "of memory", func(r *Restore, _ *operator) { r.procDir, s.ignoresStop = withFreeMemory(t, 100_000), false }},
	} {
		s.write(backup.ServerConfigFile, config, 0o644)
		o := s.asRoot()
		r := s.inPlace(tc.path, o)
		if tc.edit != nil {
			tc.edit(r, o)
		}
		wantError(t, r.begin(t), tc.want)
		if s.bao.Read("kv/app") == nil || len(s.storageSetAside()) > 0 {
			t.Fatalf("%s: OpenBao is disturbed: %v", tc.want, s.bao.Err())
		}
	}
}

func TestRestoreInPlaceRefusesNodeThatOthersHaveJoined(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.addJobTokens()
	must.Get(s.SetUp(s.bao))(t)
	alone := s.save(t, s.machine)[0]
	s.addStandby()
	wantError(t, s.inPlace(alone, s.asRoot()).begin(t), "node of a cluster")
	must.OK(t, os.MkdirAll(s.Path(backupDir), 0o700))
	must.Get(s.job(s.machine, s.Path(backupDir)).Run(t.Context()))(t)
	s.stopServer()
	wantError(t, s.inPlace(alone, s.asRoot()).begin(t), "node of a cluster")
}

func withFreeMemory(t *testing.T, kilobytes int) (procDir string) {
	procDir = t.TempDir()
	must.OK(t, os.WriteFile(procDir+"/meminfo", fmt.Appendf(nil, "MemAvailable: %d kB\n", kilobytes), 0o600))
	return procDir
}

func TestRehearsalLeavesLiveServerAlone(t *testing.T) {
	t.Parallel()
	m := newMachine(t, "bao")
	log := m.Path("/audit.log") // outside the /var/log that the temporary OpenBao has for itself
	m.write("/audit.log", "", 0o600)
	must.OK(t, chown("nobody", log))
	s := m.becomeSite(strings.Replace(serverConfig, "/var/log/elsewhere/audit.log", log, 1))
	must.Get(s.SetUp(s.bao))(t)
	archive := s.save(t, s.machine)[0]
	describe := func() string {
		return nstest.Run(t, "find", s.Root, "!", "-type", "d", "-printf", "%p %i\n") + s.read("/audit.log")
	}
	before := describe()

	o := s.asRoot()
	r := s.newRestore(archive, o)
	r.IsRehearsal = true
	r.procDir = withFreeMemory(t, 100_000)
	wantError(t, r.begin(t), "of memory")
	r.procDir = ""
	must.OK(t, r.begin(t))
	wantText(t, o.transcript.String(), "has succeeded")
	if after := describe(); after != before || s.has(stateDir) || s.bao.Read("kv/app") == nil {
		t.Errorf("%v\n%s", s.bao.Err(), cmp.Diff(before, after))
	}
}
