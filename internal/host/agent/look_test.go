// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/tpmsim"
)

// restarted returns another process's agent for the same host, with this role in its configuration.
func restarted(a *Agent, role string) *Agent {
	c := *a.config
	c.OpenBao.Role = role
	return agentOf(&c, a.install, a.tpm.StateDir)
}

// wantDue looks, and expects these certificates to be due now, for this early cause.
func wantDue(t *testing.T, a *Agent, cause Cause, certificates ...string) *State {
	t.Helper()
	s := look(t, a)
	var got Cause
	var names []string
	if !s.Next.At.After(a.now()) {
		got, _ = s.Next.Early()
		for _, r := range s.Next.Reasons {
			names = appendNew(names, r.Certificate)
		}
	}
	if got != cause || !slices.Equal(names, certificates) {
		t.Errorf("due: %v for %q, want %v for %q", names, got, certificates, cause)
	}
	return s
}

// TestReconfigured: a running agent does not undo a renewal by hand from another configuration.
func TestReconfigured(t *testing.T) {
	running, _ := severalInstalled(t)
	byHand := restarted(running, "b")
	running.Newest = func() (*config.Config, error) { return byHand.config, nil }
	if wantDue(t, running, ""); running.Superseded() {
		t.Error("superseded before any renewal")
	}
	reloaded := restarted(running, "b")
	wantDue(t, reloaded, causeConfiguration, "tenant", "web", "other")
	for _, only := range [][]string{{"web"}, nil} {
		byHand.mustDeploy(t, only...)
		if wantDue(t, running, ""); !running.Superseded() {
			t.Errorf("not superseded by a renewal of %v", only)
		}
	}
	wantDue(t, reloaded, "")
	back := restarted(running, "")
	back.InheritFrom(running)
	wantDue(t, back, causeConfiguration, "tenant", "web", "other")
}

// TestReconfiguredInPart: only the set that failed is tried again, also after a reload. To go back
// is a change too.
func TestReconfiguredInPart(t *testing.T) {
	old, root := several(t)
	look(t, old)
	place(t, filepath.Join(root, "etc/web/omen/web.crt/readme"), "a folder where the certificate shall be")
	a := restarted(old, "b")
	if err := a.deployed(t); err == nil {
		t.Fatal("web is installed")
	}
	wantDue(t, a, causeConfiguration, "web")
	same, back := restarted(a, "b"), restarted(a, "")
	same.InheritFrom(a)
	wantDue(t, same, causeConfiguration, "web")
	back.InheritFrom(a)
	wantDue(t, back, causeConfiguration, "tenant", "web", "other")
}

// TestMemoryThatCannotBeWritten: a new configuration is renewed for once all the same.
func TestMemoryThatCannotBeWritten(t *testing.T) {
	old, _ := severalInstalled(t)
	a := restarted(old, "b")
	place(t, filepath.Join(a.tpm.StateDir, fmt.Sprintf(".%s.new-%d/x", memoryName, os.Getpid())), "in the way")
	wantDue(t, a, causeConfiguration, "tenant", "web", "other")
	a.mustDeploy(t)
	wantDue(t, a, "")
	wantDue(t, restarted(a, "b"), causeConfiguration, "tenant", "web", "other")
}

// TestReplaced: each certificate is due beside another TPM until it is renewed with that one. The
// first release did not store the TPM.
func TestReplaced(t *testing.T) {
	machines := tpmsim.StartN(t, 2)
	a, _ := severalInstalled(t)
	logIn := func() {
		os.Remove(filepath.Join(a.tpm.StateDir, host.RecordName))
		if err := a.tpm.use(t.Context(), func(prover *host.Prover) error {
			_, err := prover.Request(t.Context(), "keylime")
			return err
		}); err != nil {
			t.Fatal(err)
		}
	}
	a.tpm.Device, a.tpm.EventLog = machines[0].Device(), host.NoEventLog
	logIn()
	write(t, filepath.Join(a.tpm.StateDir, "applied.json"), `{"configuration":"`+fingerprint(a.config)+`"}`)
	wantDue(t, a, "")
	a.tpm.Device = machines[1].Device()
	logIn()
	wantDue(t, a, causeTPM, "tenant", "web", "other")
	a.mustDeploy(t, "web")
	wantDue(t, a, causeTPM, "tenant", "other")
	a.mustDeploy(t, "tenant", "other")
	a.history = history{}
	wantDue(t, a, "")
}

// TestUnreadableSet: it is tried again alone, and the others keep their alarms and metrics.
func TestUnreadableSet(t *testing.T) {
	for _, folder := range []string{"etc/web/omen", "var/lib/omen-agent/web"} {
		a, root := severalInstalled(t)
		told := new(heard)
		a.Observer = told
		if err := os.RemoveAll(filepath.Join(root, folder)); err != nil {
			t.Fatal(err)
		}
		place(t, filepath.Join(root, folder+".moved"), "not a folder")
		succeeds(t, os.Symlink(filepath.Base(folder)+".moved", filepath.Join(root, folder))) // a file would be moved aside
		if err := a.deployed(t); err == nil {
			t.Fatalf("%s: web is installed", folder)
		}
		s, err := a.Look(t.Context())
		if err == nil || len(told.states) != 1 {
			t.Fatalf("%s: observed %d times: %v", folder, len(told.states), err)
		}
		if !slices.Equal(s.Next.Reasons, []Reason{{causeTime, "web"}}) || s.Next.At.After(a.now()) || len(s.Alarms) == 0 {
			t.Errorf("%s: %+v, %+v", folder, s.Next, s.Alarms)
		}
		a.now = in(time.Hour)
		if s, _ = a.Look(t.Context()); !concerns(s.Next.Reasons, "other") {
			t.Errorf("%s: the others never become due: %+v", folder, s.Next)
		}
	}
}

// TestMissingFolder: it raises an alarm and causes no renewal. The next renewal brings it back.
func TestMissingFolder(t *testing.T) {
	a, root := severalInstalled(t)
	if err := os.RemoveAll(filepath.Join(root, "etc/web")); err != nil {
		t.Fatal(err)
	}
	missing := func(a Alarm) bool { return a.Kind == AlarmMissing && a.Certificate == "web" }
	if s, err := a.Look(t.Context()); err != nil || !slices.ContainsFunc(s.Alarms, missing) || !s.Next.At.After(a.now()) {
		t.Errorf("%+v, %+v, %v", s.Alarms, s.Next, err)
	}
	if err := a.deployed(t); err != nil || slices.ContainsFunc(a.State().Alarms, missing) {
		t.Errorf("after a renewal: %+v, %v", a.State().Alarms, err)
	}
}
