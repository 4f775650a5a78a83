// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/testutil/must"
)

// A follower counts the backups that changes cause, under a clock of its own.
type follower struct {
	backup.Follower
	t         *testing.T
	now       time.Time
	runs      int
	jobErr    error
	isRunning bool
}

func (s *site) newFollower(t *testing.T, m *machine) *follower {
	f := &follower{t: t, now: time.Now()}
	f.Follower = backup.Follower{
		Machine: m.Machine, Connect: s.job(m, "").Connect, Output: t.Output(),
		Now:          func() time.Time { return f.now },
		IsJobRunning: func(context.Context) (bool, error) { return f.isRunning, nil },
		RunJob:       func(context.Context) error { f.runs++; return f.jobErr },
	}
	return f
}

// after looks for changes some minutes later.
func (f *follower) after(minutes time.Duration, wantBackup bool) {
	f.t.Helper()
	f.now = f.now.Add(minutes * time.Minute)
	f.runs = 0
	must.OK(f.t, f.Run(f.t.Context()))
	if (f.runs == 1) != wantBackup {
		f.t.Fatalf("the job has run %d times", f.runs)
	}
}

func TestBackupFollowsChangesInEachNamespace(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.addFleet(buildPlugin(t), "", "eu", "eu/lab")
	hosts := 0
	addHost := func(namespace string) {
		hosts++
		s.bao.WithNamespace(namespace).Apply(openbao.Write(fmt.Sprint("auth/tpm/host/web", hosts), openbao.Fields{"tpm_ids": fmt.Sprintf("sha256-%064d", hosts), "roles": "omen"}))
		must.OK(t, s.bao.Err())
	}
	f := s.newFollower(t, s.machine)
	f.after(0, true)
	f.after(60, false)
	addHost("eu/lab")
	f.isRunning = true // that backup may be older than the change
	f.after(3, false)
	f.isRunning = false
	f.after(3, true)
	addHost("")
	f.after(9, false)
	f.after(1, true)

	fleet := s.fleet("eu")
	fleet.Apply(openbao.Write("sys/policies/acl/omen-host-web", openbao.Fields{"policy": `path "kv/*" { capabilities = ["read"] }`}))
	fleet.RequestBackup()
	f.jobErr = errors.New("the copy has failed")
	f.after(10, true)
	f.after(10, false)
	f.after(10, true)
	addHost("")
	f.jobErr = nil
	f.after(10, true)
	f.after(2000, false)

	// "omen init" updates the policy of an earlier build, but no edited one.
	addHost("")
	const earlier = "# A comment.\npath \"sys/storage/raft/snapshot\" { capabilities = [\"read\"] }\n"
	for _, text := range []string{earlier + `path "kv/own" { capabilities = ["read"] }`, earlier} {
		s.bao.Apply(openbao.Write("sys/policies/acl/omen-backup", openbao.Fields{"policy": text}))
		f.after(10, false)
		if !s.MayNotSeeChanges() {
			t.Error("the denial is not recorded")
		}
		plan, _ := setup.Init(openbao.ConnectToHost(t.Context(), loopback, s.bao.Address, s.Path(caFile)).WithToken(s.rootToken), setup.InitOptions{})
		must.OK(t, plan.Execute())
	}
	f.after(10, true)
	s.stopServer()
	f.after(10, false)
	if s.MayNotSeeChanges() {
		t.Error("the denial outlasts its cause")
	}
}

func TestBackupFollowsOnlyNamedRuntimePolicies(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	m := newMachine(t, "keylime")
	m.addKeylime()
	m.sql(verifierFile, "ALTER TABLE verifiermain ADD agent_id DEFAULT 'uuid'; CREATE TABLE allowlists (name, ima_policy)")
	must.Get(m.SetUp(s.bao))(t)
	f := s.newFollower(t, m)
	f.Connect = nil
	f.after(0, true)
	for _, step := range []struct {
		statement  string
		wantBackup bool
	}{
		{"INSERT INTO allowlists VALUES ('base', '{}')", true},
		{"INSERT INTO allowlists VALUES ('omen-host-1', '{}'), ('uuid', '{}'); UPDATE verifiermain SET boottime = 5", false},
		{"UPDATE allowlists SET ima_policy = '[]' WHERE name = 'base'", true},
		{"DELETE FROM allowlists", true},
	} {
		m.sql(verifierFile, step.statement)
		f.after(10, step.wantBackup)
	}
}

func TestRestoreBringsBackStoredFleetFileAndRecordsItself(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.addFleet(buildPlugin(t), "", "eu")
	s.write(backup.AppliedFleetsFile, appliedFleets, 0o600)
	s.write(backup.StatusTokenFile, s.bao.WithNamespace("eu").CreateJobToken("omen-status", false), 0o600)
	must.Get(s.SetUp(s.bao))(t)
	save := func(wantAppliedFleets bool) string {
		archive := s.save(t, s.machine)[0]
		var files strings.Builder
		must.OK(t, must.Get(backup.Open(archive))(t).Decrypt(s.bao, &files))
		if strings.Contains(files.String(), appliedFleets) != wantAppliedFleets {
			t.Errorf("the archive has the applied files: %t", !wantAppliedFleets)
		}
		return archive
	}
	s.fleet("eu").StoreFleetFile([]byte("for eu"))
	save(true)
	largest := strings.Repeat("#", 4<<20)
	s.fleet("").StoreFleetFile([]byte(largest))
	archive := save(false)
	s.stopServer()

	m := newMachine(t, "bao")
	m.write("/root/fleet-eu.toml", "the operator's", 0o600)
	o := s.asRoot()
	must.OK(t, m.newRestore(archive, o).begin(t))
	bao := m.connect(s.rootToken)
	m.finish(bao, o)
	wantText(t, o.transcript.String(), "--file /root/fleet.toml\n", "--file /root/fleet-eu.toml.from-backup\n")
	for name, want := range map[string]string{"/root/fleet.toml": largest, "/root/fleet-eu.toml": "the operator's", "/root/fleet-eu.toml.from-backup": "for eu"} {
		if m.read(name) != want {
			t.Errorf("%s differs", name)
		}
	}
	if count := strings.Count(m.read("/var/log/elsewhere/audit.log"), `auth/tpm/restores"`); count != 4 {
		t.Errorf("the audit log has %d entries for the restore", count)
	}
	if token := bao.LookUpToken(m.read(backup.StatusTokenFile)); token == nil || token.Namespace != "eu/" || m.read(backup.StatusTokenFile) == s.read(backup.StatusTokenFile) {
		t.Errorf("the fleet check has the token %+v: %v", token, bao.Err())
	}
}
