// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/testutil/must"
)

// withChangedConfig returns a new process's agent for a changed copy of the configuration.
func (a *Agent) withChangedConfig(change func(*config.Config)) *Agent {
	c := *a.config
	c.Certificates = slices.Clone(c.Certificates)
	change(&c)
	return newTestAgent(&c, a.installer, a.tpm.StateDir)
}

func changeWebKeyMode(c *config.Config) { c.Certificates[1].Files.KeyMode = "0640" }

func TestOnlyChangedSetsAreOutdated(t *testing.T) {
	a, _ := newAgentWithInstalledSets(t)
	a.updateStateOrWarn(func(saved *stateFile) { saved.IssuedFor = nil }) // as an earlier release leaves it
	must.Get(a.Checkpoint())(t)
	for want, change := range map[string]func(*config.Config){
		"":                 func(c *config.Config) { c.Certificates = c.Certificates[:2] },
		"web":              changeWebKeyMode,
		"tenant":           func(c *config.Config) { c.Keylime.Readers = []string{"/usr/bin/backup"} },
		"tenant web other": func(c *config.Config) { c.Seal.Policy = "none" },
	} {
		changed := a.withChangedConfig(change)
		if got := strings.Join(changed.Outdated(changed.State()), " "); got != want {
			t.Errorf("outdated are %q, want %q", got, want)
		}
	}
}

func TestCertificateWithoutItsFilesIsOutdated(t *testing.T) {
	for _, deleted := range []string{"/etc/web/omen", "/etc/web/omen/both.pem"} {
		a, root := newAgentWithInstalledSets(t)
		must.OK(t, os.RemoveAll(root+deleted))
		if got := strings.Join(a.Outdated(a.State()), " "); got != "web" {
			t.Errorf("without %s, outdated are %q", deleted, got)
		}
	}
}

func TestDaemonLoadsConfigThatNeededNoRenewal(t *testing.T) {
	a, _ := newAgentWithInstalledSets(t)
	updated := a.withChangedConfig(func(c *config.Config) { c.Certificates = c.Certificates[:2] })
	a.LoadConfig = func() (*config.Config, error) { return updated.config, nil }
	must.Get(updated.Update(t.Context(), nil))(t)
	if !a.Superseded() {
		t.Error("the daemon would renew the removed certificate")
	}
}

func TestRestoreUndoesOnlyTheUpdate(t *testing.T) {
	a, root := newAgentWithThreeSets(t)
	a.mustRenewOffline(t, "tenant", "web")
	checkpoint := must.Get(a.Checkpoint())(t)
	updated := a.withChangedConfig(changeWebKeyMode)
	updated.mustRenewOffline(t, "web", "other")
	updated.newRenewal().recordResult(t.Context(), nil, syscall.EIO)
	if got := checkpoint.Differences(); len(got) != 3 {
		t.Errorf("want two certificates and a failure, got %q", got)
	}

	must.OK(t, checkpoint.RemoveAddedSets(t.Context(), updated))
	checkpoint.Restore(t.Context())
	info := must.Get(os.Stat(root + "/etc/web/omen/both.pem"))(t)
	if got := checkpoint.Differences(); len(got) > 0 || info.Mode().Perm() != 0o600 {
		t.Errorf("the key has the mode %v, and these differences remain: %q", info.Mode(), got)
	}

	// A second renewal prunes the checkpoint's generation, and this agent cannot renew.
	updated.mustRenewOffline(t, "web")
	updated.mustRenewOffline(t, "web")
	checkpoint.Restore(t.Context())
	daemon := a.withChangedConfig(func(*config.Config) {})
	if got := fmt.Sprint(checkpoint.Differences(), daemon.Outdated(daemon.State())); !strings.Contains(got, "has a new certificate") || !strings.HasSuffix(got, "[web other]") {
		t.Errorf("got %s", got)
	}
}

func TestFailureLeavesWithItsCertificate(t *testing.T) {
	a, root := newAgentWithThreeSets(t)
	writeFileWithParents(t, root+"/etc/web/omen/web.crt/readme", "a directory in place of the certificate")
	a.renewOffline(t)
	for count, want := range map[int]bool{2: true, 1: false} {
		state := a.withChangedConfig(func(c *config.Config) { c.Certificates = c.Certificates[:count] }).State()
		if (state.Failure != nil) != want {
			t.Errorf("with %d certificates, the failure is %v", count, state.Failure)
		}
	}
}

func TestJoinLeavesOtherSetsAlone(t *testing.T) {
	a, _ := newAgentWithThreeSets(t)
	a.config.Certificates[0].Profile = program.PushAgent
	for reason, want := range map[Reason]int{{causeJoin, "web"}: 0, {causeJoin, "tenant"}: 1, {CauseCommand, "web"}: 1} {
		if got := a.newRenewal(reason).changedCertificates(a.sets()[0]); len(got) != want {
			t.Errorf("%v installs %q", reason, got)
		}
	}
}

func TestOnlyJoinRestartsUnchangedPushAgent(t *testing.T) {
	a, _ := newAgentWithThreeSets(t)
	set := certSet{items: []install.Item{{Name: "push", Profile: program.PushAgent}, {Name: "web", Profile: install.General}}}
	for reason, want := range map[Reason]bool{{causeJoin, "push"}: true, {causeJoin, "web"}: false, {CauseCommand, "push"}: false} {
		items := must.Get(a.newRenewal(reason).installItems(set))(t)
		if items[0].Restart != want || items[1].Restart {
			t.Errorf("%v restarts the push agent: %t, and the web server: %t", reason, items[0].Restart, items[1].Restart)
		}
	}
}

func TestSetWithLostRecordIsNotRemovedAsNew(t *testing.T) {
	for _, lost := range []string{"web/" + record.OriginalName, "web"} {
		a, root := newAgentWithInstalledSets(t)
		must.OK(t, os.RemoveAll(filepath.Join(root, install.DefaultStateDir, lost)))
		must.OK(t, os.Truncate(filepath.Join(root, "etc/web/omen/ca.crt"), 0)) // each offline renewal has a new CA
		checkpoint := must.Get(a.Checkpoint())(t)
		updated := a.withChangedConfig(changeWebKeyMode)
		updated.mustRenewOffline(t, "web")
		must.OK(t, checkpoint.RemoveAddedSets(t.Context(), updated))
		if err := a.sets()[1].readState().Err; err != nil {
			t.Errorf("without %s, the set was uninstalled: %v", lost, err)
		}
	}
}

func TestUnreadableSetIsNotReportedAsRestored(t *testing.T) {
	a, root := newAgentWithInstalledSets(t)
	store := filepath.Join(root, install.DefaultStateDir, "web")
	must.OK(t, os.RemoveAll(store))
	must.OK(t, os.Symlink("web", store))
	checkpoint := must.Get(a.Checkpoint())(t)
	if got := fmt.Sprint(checkpoint.Differences()); !strings.Contains(got, "/etc/web/omen cannot be checked") {
		t.Errorf("got %s", got)
	}
}
