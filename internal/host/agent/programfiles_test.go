// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/must"
)

// newAptHost returns an agent on a host with apt, the package's files, and a kernel without IMA.
func newAptHost(t *testing.T) (*loginFixture, *fakeBao) {
	t.Helper()
	server := newFakeBao(t)
	server.reports = []*report.Report{}
	f := newLoginFixture(t, server)
	f.Version = "v1"
	must.OK(t, os.CopyFS(filepath.Join(f.root(), "usr/share/omen-agent/ima"), os.DirFS("../../../dist/ima")))
	must.OK(t, os.MkdirAll(filepath.Join(f.root(), "usr/bin"), 0o755))
	writePrivateFile(t, filepath.Join(f.root(), "usr/bin/apt-get"), "")
	return f, server
}

func TestHooksFollowTheSettingInOpenBao(t *testing.T) {
	f, server := newAptHost(t)
	check := func(when string, want report.ProgramsState) {
		t.Helper()
		r := must.Get(f.Report(t.Context()))(t)
		isOn := want != ""
		if r.Programs != want || r.PackageManager != report.Apt || programfiles.HasHooks(f.root()) != isOn || f.AttestsPrograms() != isOn {
			t.Errorf("%s: hooks: %t, report: %+v", when, programfiles.HasHooks(f.root()), r)
		}
	}
	check("without the setting", "")
	if _, err := os.Stat(filepath.Join(f.root(), "etc/ima")); !os.IsNotExist(err) {
		t.Errorf("a host without the setting has got files: %v", err)
	}
	server.programs = keylimestate.NoList
	check("with the setting", report.ProgramsNoIMA)
	server.programs = ""
	check("after its removal", "")
}

func TestOnlyTheRemovalOfTheHostRemovesHooksWithoutLogin(t *testing.T) {
	f, server := newAptHost(t)
	server.programs = keylimestate.NoList
	for response, wantHooks := range map[string]bool{
		"internal": true, "boot-policy": true, "host-disabled": true,
		"host-disabled" + attest.BannedSuffix: false, "host-unknown": false, "pending": false,
	} {
		server.loginScript = nil
		must.OK(t, f.CheckIn(t.Context()))
		server.loginScript = slices.Repeat([]string{response}, 3)
		_, _, err := f.TryLogin(t.Context())
		if got := programfiles.HasHooks(f.root()); err == nil || got != wantHooks {
			t.Errorf("%s: hooks: %t, error: %v", response, got, err)
		}
	}
}

func TestOtherLoginsChangeNoHooks(t *testing.T) {
	f, server := newAptHost(t)
	server.programs = keylimestate.NoList
	must.Get(f.Login(t.Context(), "another-role"))(t)
	f.tpm.LookOnly = true
	must.Get(f.Login(t.Context(), f.config.OpenBao.Role))(t)
	if programfiles.HasHooks(f.root()) {
		t.Error("the hooks were installed")
	}
}

func TestUnwritableHookRaisesAlarmButFailsNoLogin(t *testing.T) {
	f, server := newAptHost(t)
	server.programs = keylimestate.NoList
	must.OK(t, os.MkdirAll(filepath.Join(f.root(), programfiles.AptHookFile, "in the way"), 0o755))
	r := must.Get(f.Report(t.Context()))(t)
	status := must.Get(f.Health(t.Context()))(t)
	namesHook := func(a Alarm) bool { return a.Kind == AlarmSetup && strings.Contains(a.Reason, "10omen-agent") }
	if r.Programs != report.ProgramsFailed || !slices.ContainsFunc(status.Alarms, namesHook) {
		t.Errorf("got %q and the alarms %+v", r.Programs, status.Alarms)
	}
}

func TestUninstallRemovesHooks(t *testing.T) {
	f, _ := newAptHost(t)
	must.OK(t, programfiles.Install(f.root()))
	if _, err := f.Uninstall(t.Context()); programfiles.HasHooks(f.root()) {
		t.Errorf("the hooks remain: %v", err)
	}
}
