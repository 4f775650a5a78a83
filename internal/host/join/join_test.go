// SPDX-License-Identifier: Apache-2.0

package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/systemdtest"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/tpmsim"
)

// The subtests share one TPM, because manufacturing it takes longer than a join.
func TestJoin(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	if !nstest.Enter(t) {
		return
	}
	sim := tpmsim.Start(t)
	scratch := t.TempDir()
	nstest.Mount(t, "tmpfs", scratch, "tmpfs", 0, "")
	nstest.MountOverlay(t, "/etc", scratch)
	must.OK(t, os.MkdirAll(filepath.Dir(config.DefaultPath), 0o755))

	t.Run("first join", func(t *testing.T) { testFirstJoin(t, sim) })
	t.Run("update", func(t *testing.T) { testUpdate(t, sim) })
	t.Run("repeat", func(t *testing.T) { testRepeatedJoin(t, sim) })
	t.Run("rollback", func(t *testing.T) { testRollbackRemovesOnlyNewState(t, sim) })
	t.Run("successor", func(t *testing.T) { testPredecessorStaysUntilSuccessorWorks(t, sim) })
	t.Run("delete", func(t *testing.T) { testDeletionChecksUseAgain(t, sim) })
	t.Run("restricted", func(t *testing.T) { testRestrictedHostKeepsPredecessor(t, sim) })
	t.Run("units", func(t *testing.T) { testRollbackRestoresUnits(t, sim) })
	t.Run("record", func(t *testing.T) { testRecordFollowsConfig(t, sim) })
	t.Run("continue", func(t *testing.T) { testContinue(t, sim) })
	t.Run("private files", func(t *testing.T) { testSettingsArePrivate(t, sim) })
	t.Run("EK certificate", testSetEKCertificate)
}

func removeSystemd(f *joinFixture) { must.OK(f.t, os.Remove("/run/systemd/system")) }

func testFirstJoin(t *testing.T, sim *tpmsim.TPM) {
	const unchanged, undone = "nothing was changed", "all changes on this host were undone"
	rejectRenewal := func(f *joinFixture) { f.logins.Store(1) }
	awaitApproval := func(f *joinFixture) {
		f.logins.Store(0)
		f.isPending.Store(true)
	}
	for name, tc := range map[string]struct {
		state, failing     string
		prepare            func(*joinFixture)
		wantErr, wantCalls string
	}{
		"running unit": {wantCalls: "StopUnit EnableUnitFiles RestartUnit"},
		"stopped unit": {state: "inactive", wantCalls: "EnableUnitFiles RestartUnit"},
		"no systemd":   {prepare: removeSystemd},
		"resumed":      {prepare: (*joinFixture).interrupt, wantCalls: "StopUnit EnableUnitFiles RestartUnit"},
		"other join was killed": {prepare: func(f *joinFixture) {
			f.publish("other")
			f.interrupt()
			f.publish("first")
		}, wantCalls: "StopUnit RestartUnit StopUnit EnableUnitFiles RestartUnit"},

		"not admitted":       {prepare: func(f *joinFixture) { f.logins.Store(0) }, wantErr: unchanged},
		"missing program":    {prepare: func(f *joinFixture) { f.Command.Programs = []string{"nginx"} }, wantErr: unchanged},
		"unreadable sets":    {prepare: (*joinFixture).damageSet, wantErr: unchanged},
		"unknown unit state": {failing: "GetAll", wantErr: unchanged},
		"unreadable command": {prepare: func(f *joinFixture) { makeUnreadable(f.t, f.pendingJoinPath()) }, wantErr: unchanged},
		"no lock":            {prepare: func(f *joinFixture) { makeUnreadable(f.t, f.joinFile("../"+lockName)) }, wantErr: unchanged},
		"masked unit": {prepare: func(f *joinFixture) {
			f.systemd.SetUnit(unitfile.Agent, systemdtest.Properties{"LoadState": "masked"})
		}, wantErr: "renews the certificates, is masked"},

		"pending": {prepare: awaitApproval, wantErr: "will finish the join", wantCalls: "EnableUnitFiles RestartUnit"},
		"pending without systemd": {prepare: func(f *joinFixture) {
			awaitApproval(f)
			removeSystemd(f)
		}, wantErr: unchanged},
		"pending with other path": {prepare: func(f *joinFixture) {
			awaitApproval(f)
			f.ConfigPath += ".other"
			writeFile(f.t, f.ConfigPath, f.original)
		}, wantErr: unchanged},

		"no renewal":                   {prepare: rejectRenewal, wantErr: undone, wantCalls: "StopUnit StopUnit RestartUnit"},
		"no renewal with stopped unit": {state: "inactive", prepare: rejectRenewal, wantErr: undone},
		"no renewal with failed unit":  {state: "failed", prepare: rejectRenewal, wantErr: undone},
		"no stop":                      {failing: "StopUnit", wantErr: undone, wantCalls: "StopUnit RestartUnit"},
		"no reload":                    {state: "inactive", failing: "Reload", wantErr: "Reload failed"},
		"no start":                     {state: "inactive", failing: "RestartUnit", wantErr: undone, wantCalls: "EnableUnitFiles RestartUnit DisableUnitFiles StopUnit"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newJoinFixture(t, sim)
			f.setUnitState(cmp.Or(tc.state, "active"))
			f.systemd.Fail(tc.failing)
			if tc.prepare != nil {
				tc.prepare(f)
			}
			_, err := f.Start(t.Context())
			wantError(t, err, tc.wantErr)
			wantCalls(t, f.systemd, tc.wantCalls)
			if tc.wantErr == "" {
				f.wantRole("first")
				return
			}
			wantContent(t, f.ConfigPath, f.original)
			wantExists(t, f.joinFile(""), false)
			wantExists(t, install.DefaultStateDir+"/state", false)
		})
	}
}

func testUpdate(t *testing.T, sim *tpmsim.TPM) {
	const started = "EnableUnitFiles RestartUnit"
	keepStopped := func(f *joinFixture) { f.KeepStopped = true }
	for name, tc := range map[string]struct {
		state, failing               string
		prepare                      func(*joinFixture)
		wantErr, wantCalls, wantRole string
	}{
		"stopped unit": {state: "inactive", wantCalls: started, wantRole: "second"},
		"kept stopped": {state: "inactive", prepare: keepStopped, wantRole: "second"},
		"kept running": {prepare: keepStopped, wantCalls: started, wantRole: "second"},
		"damaged document": {prepare: func(f *joinFixture) {
			f.document = must.Get(os.ReadFile(f.joinFile(documentName)))(f.t)
			f.Command.Digest = joindoc.Digest(f.document)
			writeFile(f.t, f.joinFile(documentName), "")
		}, wantCalls: started, wantRole: "first"},
		"no renewal": {prepare: func(f *joinFixture) { f.logins.Store(1) }, wantErr: "were undone", wantRole: "first"},
		"no systemd": {prepare: func(f *joinFixture) {
			keepStopped(f)
			removeSystemd(f)
		}, wantRole: "second"},
		"no history":        {prepare: func(f *joinFixture) { blockWrites(f.t, f.joinFile("retired-roots")) }, wantErr: "were undone", wantRole: "first"},
		"no CA file":        {prepare: func(f *joinFixture) { blockWrites(f.t, f.joinFile(pkiRootName)) }, wantErr: "were undone", wantRole: "first"},
		"no document":       {prepare: func(f *joinFixture) { blockWrites(f.t, f.joinFile(documentName)) }, wantErr: "were undone", wantRole: "first"},
		"unreadable backup": {prepare: func(f *joinFixture) { makeUnreadable(f.t, f.joinFile(backupName)) }, wantErr: "nothing was changed", wantRole: "first"},
		"unreadable sets":   {prepare: (*joinFixture).damageSet, wantErr: "nothing was changed", wantRole: "first"},
		"no start":          {failing: "RestartUnit", wantErr: "run the same command again", wantCalls: started + " DisableUnitFiles", wantRole: "second"},
		"not enabled with settings": {
			failing: "EnableUnitFiles", prepare: func(f *joinFixture) { f.Settings = settings.Set{} },
			wantErr: "were undone", wantCalls: "EnableUnitFiles DisableUnitFiles", wantRole: "first",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newJoinFixture(t, sim)
			f.mustJoin()
			f.published.KeylimeClients = &joindoc.Mount{Path: config.DefaultClientPath, Root: newRootPEM(t, "clients")}
			f.publish("second")
			f.setUnitState(cmp.Or(tc.state, "active"))
			f.systemd.Fail(tc.failing)
			if tc.prepare != nil {
				tc.prepare(f)
			}
			_, err := f.Run(t.Context())
			wantError(t, err, tc.wantErr)
			wantCalls(t, f.systemd, tc.wantCalls)
			f.wantRole(tc.wantRole)
		})
	}
}

func testRepeatedJoin(t *testing.T, sim *tpmsim.TPM) {
	f := newJoinFixture(t, sim)
	f.mustJoin()
	before := must.Get(os.Stat(f.ConfigPath))(t)
	writeFile(t, f.pendingJoinPath(), "other")
	must.Get(f.Run(t.Context()))(t)
	wantContent(t, f.pendingJoinPath(), "other")
	must.Get(f.applyJoin(t.Context()))(t) // as if a concurrent join had finished first
	wantCalls(t, f.systemd, "")

	renewals := 0
	f.WatchProgress = func(*agent.Agent) func() { return func() { renewals++ } }
	writeFile(t, f.joinFile(draftName), "left by a killed update")
	must.Get(f.Run(t.Context()))(t)
	wantCalls(t, f.systemd, "EnableUnitFiles RestartUnit")
	if after := must.Get(os.Stat(f.ConfigPath))(t); !os.SameFile(before, after) || renewals != 1 {
		t.Errorf("agent.toml was replaced, or %d renewals ran instead of 1", renewals)
	}

	text := string(must.Get(os.ReadFile(f.ConfigPath))(t))
	for name, profile := range map[string]string{"nginx": "nginx", program.Trust: program.TrustAnyName} {
		writeFile(t, f.ConfigPath, mustEdit(t, text, certificateEdit(program.Certificate{Name: name, Profile: profile})))
		f.Command.Programs = lists.Subtract([]string{name}, trustProfiles...)
		if must.Get(f.requestAdmission(t.Context()))(t) != nil {
			t.Errorf("the join is complete although %s is not installed", name)
		}
	}
}

func testRollbackRemovesOnlyNewState(t *testing.T, sim *tpmsim.TPM) {
	const stateFile = install.DefaultStateDir + "/state/other"
	type steps []func(*joinFixture)
	interrupt, certificate := (*joinFixture).interrupt, (*joinFixture).installCertificate
	state := func(f *joinFixture) { writeFile(f.t, stateFile, "") }
	stateDir := func(f *joinFixture) { must.OK(f.t, os.Mkdir(install.DefaultStateDir, 0o755)) }
	breakConfig := func(f *joinFixture) { writeFile(f.t, f.joinFile(serverCAName), "half") }
	noSecrets := func(f *joinFixture) { f.Command.Extras = nil }
	failStop := func(f *joinFixture) { f.systemd.Fail("StopUnit") }
	blockForget := func(f *joinFixture) {
		text := string(must.Get(os.ReadFile(f.ConfigPath))(f.t))
		writeFile(f.t, f.ConfigPath, strings.Replace(text, sim.Device(), "unix:/run/no-tpm", 1))
	}
	for name, tc := range map[string]struct {
		steps                 steps
		path                  string
		wantKept, wantFailure bool
	}{
		"new certificate":            {steps{interrupt, certificate}, installedCertificate, false, false},
		"earlier certificate":        {steps{certificate, interrupt}, installedCertificate, true, false},
		"nothing to uninstall":       {steps{noSecrets, interrupt, state}, stateFile, false, false},
		"new state":                  {steps{interrupt, state}, install.DefaultStateDir, false, false},
		"earlier state":              {steps{state, interrupt}, stateFile, true, false},
		"earlier directory":          {steps{stateDir, interrupt}, install.DefaultStateDir, true, false},
		"unit does not stop":         {steps{interrupt, certificate, failStop}, installedCertificate, true, true},
		"uninstall fails":            {steps{state, interrupt, (*joinFixture).damageSet}, stateFile, true, true},
		"TPM is missing":             {steps{interrupt, state, blockForget}, stateFile, true, true},
		"invalid and unused":         {steps{interrupt, breakConfig}, stateFile, false, false},
		"invalid with earlier state": {steps{state, interrupt, breakConfig}, stateFile, true, false},
		"invalid with new state":     {steps{interrupt, state, breakConfig}, stateFile, true, true},
		"invalid with certificate":   {steps{interrupt, certificate, breakConfig}, installedCertificate, true, true},
		"invalid with unknown sets":  {steps{state, interrupt, (*joinFixture).damageSet, breakConfig}, stateFile, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newJoinFixture(t, sim)
			for _, prepare := range tc.steps {
				prepare(f)
			}
			f.publish("second")
			if _, err := f.applyJoin(t.Context()); errors.Is(err, errRolledBack) == tc.wantFailure {
				t.Errorf("got the error %v", err)
			}
			wantExists(t, tc.path, tc.wantKept)
			wantExists(t, f.joinFile(backupName), tc.wantFailure)
		})
	}
}

func testContinue(t *testing.T, sim *tpmsim.TPM) {
	f := newJoinFixture(t, sim)
	wantKept := func(ctx context.Context, wantErr string, want bool) {
		t.Helper()
		_, err := f.Continue(ctx)
		wantError(t, err, wantErr)
		wantExists(t, f.pendingJoinPath(), want)
	}
	writeFile(t, f.pendingJoinPath(), "{")
	wantKept(t.Context(), "cannot read the saved", true)

	writeFile(t, f.pendingJoinPath(), string(f.encodePendingJoin()))
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	wantKept(canceled, "interrupted", true)

	writeFile(t, f.ConfigPath, "[tpm]\ndevice = \"unix:/run/no-tpm\"\n")
	wantKept(t.Context(), "no-tpm", true)

	writeFile(t, f.ConfigPath, f.original)
	f.logins.Store(0)
	wantKept(t.Context(), "nothing was changed", false)
}

func testSetEKCertificate(t *testing.T) {
	sim := tpmsim.Start(t)
	f := newJoinFixture(t, sim)
	wantSetting := func(want string) *config.TPM {
		t.Helper()
		c := must.Get(config.LoadTPM(f.ConfigPath))(t)
		if c.EKCertificate != want {
			t.Errorf("ek_certificate is %q, want %q", c.EKCertificate, want)
		}
		return c
	}
	f.mustJoin()
	wantError(t, f.SetEKCertificate(t.Context(), nil), "has an EK certificate")
	identity := must.Get(identify(t.Context(), *wantSetting("")))(t)

	for _, index := range []tpm2.TPMHandle{0x01c00002, 0x01c00016} { // the RSA and P-384 certificates
		public := must.Get(tpm2.NVReadPublic{NVIndex: index}.Execute(sim))(t)
		must.Get(tpm2.NVUndefineSpace{AuthHandle: tpm2.TPMRHPlatform, NVIndex: tpm2.NamedHandle{Handle: index, Name: public.NVName}}.Execute(sim))(t)
	}
	file := filepath.Join(filepath.Dir(f.ConfigPath), ekCertificateName)
	if f.SetEKCertificate(t.Context(), f.published.PKI.Roots()[0].Raw) == nil {
		t.Error("the certificate of a different key was accepted")
	}
	wantSetting("")
	wantExists(t, file, false)
	wantCalls(t, f.systemd, "")

	must.OK(t, f.SetEKCertificate(t.Context(), identity.EKCertificate))
	wantError(t, f.SetEKCertificate(t.Context(), nil), "already sets")
	wantSetting(file)
	wantCalls(t, f.systemd, "RestartUnit")

	// The remaining cases use a host that has not joined.
	f = newJoinFixture(t, sim)
	writeFile(t, f.ConfigPath, fmt.Sprintf("tpm = { device = %q }\n", sim.Device()))
	must.OK(t, f.SetEKCertificate(t.Context(), nil))
	wantSetting(config.NoEKCertificate)

	writeFile(t, f.ConfigPath, f.original)
	must.OK(t, f.SetEKCertificate(t.Context(), nil))
	wantSetting(config.NoEKCertificate)
	wantCalls(t, f.systemd, "")

	writeFile(t, f.ConfigPath, f.original)
	f.mustJoin()
	wantSetting(config.NoEKCertificate)
}
