// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/tpmsim"
)

// newRestartedAgent simulates a new process on the same host as a, with the given role in its
// configuration.
func newRestartedAgent(a *Agent, role string) *Agent {
	c := *a.config
	c.OpenBao.Role = role
	return newTestAgent(&c, a.installer, a.tpm.StateDir)
}

// wantDue runs a reconcile pass, and checks that exactly the given certificates are due now. For an
// early renewal, cause is the expected cause. Otherwise it is "".
func wantDue(t *testing.T, a *Agent, cause Cause, certificates ...string) *State {
	t.Helper()
	s := mustReconcile(t, a)
	var got Cause
	var names []string
	if !s.Next.At.After(a.now()) {
		got, _ = s.Next.EarlyRenewals()
		for _, r := range s.Next.Reasons {
			names = appendUnique(names, r.Certificate)
		}
	}
	if got != cause || !slices.Equal(names, certificates) {
		t.Errorf("due: %v for %q, want %v for %q", names, got, certificates, cause)
	}
	return s
}

// "omen-agent status" shows OpenBao's deadline from the state file, so the daemon must keep that deadline too.
func TestDaemonKeepsDeadlineOfAnotherProcess(t *testing.T) {
	a, _ := newAgentWithInstalledSets(t)
	wantDue(t, a, "")
	passed := a.now().Add(-time.Minute)
	must.OK(t, a.updateState(func(saved *stateFile) { saved.RenewBy = passed }))
	wantDue(t, a, "", "tenant", "web", "other") // the deadline counts as a regular renewal

	// After a renewal that could not be saved, the old deadline must not cause another renewal.
	a.history.renewBy = a.now().Add(time.Hour)
	wantDue(t, a, "")
}

func TestDaemonDoesNotUndoManualRenewal(t *testing.T) {
	daemonAgent, _ := newAgentWithInstalledSets(t)
	manualAgent := newRestartedAgent(daemonAgent, "b")
	daemonAgent.LoadConfig = func() (*config.Config, error) { return manualAgent.config, nil }
	wantDue(t, daemonAgent, "")
	if daemonAgent.Superseded() {
		t.Error("superseded before any renewal")
	}
	reloadedAgent := newRestartedAgent(daemonAgent, "b")
	wantDue(t, reloadedAgent, causeConfigChanged, "tenant", "web", "other")
	for _, names := range [][]string{{"web"}, nil} {
		manualAgent.mustRenewOffline(t, names...)
		wantDue(t, daemonAgent, "")
		if !daemonAgent.Superseded() {
			t.Errorf("not superseded by a renewal of %v", names)
		}
	}
	wantDue(t, reloadedAgent, "")
	revertedAgent := newRestartedAgent(daemonAgent, "")
	revertedAgent.InheritFrom(daemonAgent)
	wantDue(t, revertedAgent, causeConfigChanged, "tenant", "web", "other")
}

// Only the failed certificate set is retried, even after a configuration reload. Reverting to the
// old configuration counts as another change, and renews all sets.
func TestConfigChangeRetriesOnlyFailedSet(t *testing.T) {
	old, root := newAgentWithThreeSets(t)
	mustReconcile(t, old)
	writeFileWithParents(t, filepath.Join(root, "etc/web/omen/web.crt/readme"), "a directory in place of the certificate")
	a := newRestartedAgent(old, "b")
	if err := a.renewOffline(t); err == nil {
		t.Fatal("web is installed")
	}
	wantDue(t, a, causeConfigChanged, "web")
	sameConfig := newRestartedAgent(a, "b")
	revertedAgent := newRestartedAgent(a, "")
	sameConfig.InheritFrom(a)
	wantDue(t, sameConfig, causeConfigChanged, "web")
	revertedAgent.InheritFrom(a)
	wantDue(t, revertedAgent, causeConfigChanged, "tenant", "web", "other")
}

func TestUnwritableStateFileCausesNoRenewalLoop(t *testing.T) {
	old, _ := newAgentWithInstalledSets(t)
	a := newRestartedAgent(old, "b")
	writeFileWithParents(t, filepath.Join(a.tpm.StateDir, fmt.Sprintf(".%s.new-%d/x", stateFileName, os.Getpid())), "in the way")
	wantDue(t, a, causeConfigChanged, "tenant", "web", "other")
	a.mustRenewOffline(t)
	wantDue(t, a, "")
	wantDue(t, newRestartedAgent(a, "b"), causeConfigChanged, "tenant", "web", "other")
}

// Each certificate stays due until it has been renewed with the new TPM. The test starts from a
// state file of v0.1, which did not record the AK.
func TestReplacedTPMMakesCertificatesDue(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	tpms := tpmsim.StartN(t, 2)
	a, _ := newAgentWithInstalledSets(t)
	logIn := func() {
		os.Remove(filepath.Join(a.tpm.StateDir, host.RecordName))
		if err := a.tpm.withProver(t.Context(), func(prover *host.Prover) error {
			_, err := prover.Request(t.Context(), "keylime")
			return err
		}); err != nil {
			t.Fatal(err)
		}
	}
	a.tpm.Device = tpms[0].Device()
	a.tpm.EventLog = host.NoEventLog
	logIn()
	writePrivateFile(t, filepath.Join(a.tpm.StateDir, "applied.json"), `{"configuration":"`+fingerprint(a.config)+`"}`)
	wantDue(t, a, "")
	a.tpm.Device = tpms[1].Device()
	logIn()
	wantDue(t, a, causeTPMChanged, "tenant", "web", "other")
	a.mustRenewOffline(t, "web")
	wantDue(t, a, causeTPMChanged, "tenant", "other")
	a.mustRenewOffline(t, "tenant", "other")
	a.history = history{}
	wantDue(t, a, "")
}

// Only the unreadable certificate set is retried. Alarms and metrics keep working for the other
// sets.
func TestUnreadableSetDoesNotAffectOtherSets(t *testing.T) {
	for _, dir := range []string{"etc/web/omen", "var/lib/omen-agent/web"} {
		a, root := newAgentWithInstalledSets(t)
		observer := new(recordingObserver)
		a.Observer = observer
		must.OK(t, os.RemoveAll(filepath.Join(root, dir)))
		writeFileWithParents(t, filepath.Join(root, dir+".moved"), "not a directory")
		must.OK(t, os.Symlink(filepath.Base(dir)+".moved", filepath.Join(root, dir))) // use a symlink, because the agent would move a regular file aside
		if err := a.renewOffline(t); err == nil {
			t.Fatalf("%s: web is installed", dir)
		}
		s, err := a.Reconcile(t.Context())
		if err == nil || len(observer.states) != 1 {
			t.Fatalf("%s: observed %d times: %v", dir, len(observer.states), err)
		}
		if !slices.Equal(s.Next.Reasons, []Reason{{causeSchedule, "web"}}) || s.Next.At.After(a.now()) || len(s.Alarms) == 0 {
			t.Errorf("%s: %+v, %+v", dir, s.Next, s.Alarms)
		}
		a.now = clockAheadBy(time.Hour)
		s, _ = a.Reconcile(t.Context())
		if !includesCertificate(s.Next.Reasons, "other") {
			t.Errorf("%s: the others never become due: %+v", dir, s.Next)
		}
	}
}

// The next regular renewal recreates the directory, and clears the alarm.
func TestMissingDirectoryRaisesAlarmWithoutRenewal(t *testing.T) {
	a, root := newAgentWithInstalledSets(t)
	must.OK(t, os.RemoveAll(filepath.Join(root, "etc/web")))
	isMissingAlarm := func(a Alarm) bool { return a.Kind == AlarmMissing && a.Certificate == "web" }
	if s, err := a.Reconcile(t.Context()); err != nil || !slices.ContainsFunc(s.Alarms, isMissingAlarm) || !s.Next.At.After(a.now()) {
		t.Errorf("%+v, %+v, %v", s.Alarms, s.Next, err)
	}
	if err := a.renewOffline(t); err != nil || slices.ContainsFunc(a.State().Alarms, isMissingAlarm) {
		t.Errorf("after a renewal: %+v, %v", a.State().Alarms, err)
	}
}

func TestAgentIsSupersededOnlyByAppliedNewerConfig(t *testing.T) {
	own, newer := new(config.Config), &config.Config{OpenBao: config.OpenBao{Role: "new"}}
	for name, tc := range map[string]struct {
		onDisk  *config.Config
		loadErr error
		applied *appliedConfig
		want    bool
	}{
		"applied":       {newer, nil, &appliedConfig{Configuration: fingerprint(newer)}, true},
		"invalid":       {newer, io.EOF, &appliedConfig{Configuration: fingerprint(newer)}, false},
		"unchanged":     {own, nil, &appliedConfig{Configuration: fingerprint(own)}, false},
		"never renewed": {newer, nil, nil, false},
	} {
		a := newAgentWithStateDir(t.TempDir())
		a.config = own
		a.LoadConfig = func() (*config.Config, error) { return tc.onDisk, tc.loadErr }
		must.OK(t, a.updateState(func(saved *stateFile) { saved.Applied = tc.applied }))
		if got := a.Superseded(); got != tc.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestWrongCertificateCountsOnlyIfVerifiedBeforeOrExpired(t *testing.T) {
	wrong := new(probe.WrongLeafError)
	foreign := x509.CertificateInvalidError{Reason: x509.Expired}
	expired := x509util.ExpiredPredecessorError{CertificateInvalidError: foreign}
	for name, tc := range map[string]struct {
		unverified      string
		err             error
		reloading, want bool
	}{
		"verified":                          {err: wrong, want: true},
		"unverified":                        {err: wrong, unverified: "web"},
		"reloading":                         {err: wrong, reloading: true},
		"unverified and expired":            {err: errors.Join(wrong, expired), unverified: "web", want: true},
		"the site's own has expired":        {err: errors.Join(wrong, foreign), unverified: "web"},
		"reloading and expired":             {err: errors.Join(wrong, expired), unverified: "web", reloading: true},
		"installed certificate has expired": {err: expired, unverified: "web"},
	} {
		s := &State{Status: &Status{Unverified: []install.UnverifiedCertificate{{Certificate: tc.unverified}}}}
		c := &Certificate{Name: "web", reloading: tc.reloading}
		s.addProbe(&facts{services: map[string]serviceFacts{}}, c, install.Finding{Err: tc.err})
		if c.wrongCertServed != tc.want {
			t.Errorf("%s: got %t", name, c.wrongCertServed)
		}
	}
}

func TestSettleTimeStartsOnlyWhenServiceIsDown(t *testing.T) {
	for _, tc := range []struct {
		state     string
		reloading bool
		want      int
	}{{"failed", false, 1}, {"failed", true, 0}, {"active", false, 0}} {
		a := new(Agent)
		s := &State{Status: &Status{Certificates: []Certificate{{Name: "web", reloading: tc.reloading}}}}
		a.allowSettling(s, &facts{services: map[string]serviceFacts{"web": {unit: service.State{Active: tc.state}}}})
		if len(a.history.probeFailingSince) != tc.want {
			t.Errorf("%+v: got %v", tc, a.history.probeFailingSince)
		}
	}
}

func TestReconcileFetchesLostSecretOnlyOnce(t *testing.T) {
	f := newSecretsFixture(t, "/dev/shm")
	f.mustFetch("value")
	f.reconcileSecrets(t.Context()) // must not use up the only attempt
	for _, want := range []bool{true, false} {
		must.OK(t, os.Remove(f.file("wifi/psk")))
		writePrivateFile(t, filepath.Join(f.tpm.StateDir, secrets.CopiesDir, "wifi"), "damaged")
		f.reconcileSecrets(t.Context())
		if got := fileExists(f.file("wifi/psk")); got != want {
			t.Fatalf("fetched: %t, want %t", got, want)
		}
	}
}
