// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	systemd "github.com/coreos/go-systemd/v22/journal"
	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/journald"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/installtest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// recordingObserver is an Observer that records all calls.
type recordingObserver struct {
	attempts []Attempt
	states   []State
}

// ObserveAttempt implements Observer.
func (o *recordingObserver) ObserveAttempt(a Attempt) { o.attempts = append(o.attempts, a) }

// ObserveState implements Observer.
func (o *recordingObserver) ObserveState(s State) { o.states = append(o.states, s) }

func TestResultOfClassifiesErrors(t *testing.T) {
	for want, err := range map[Result]error{
		RenewalSucceeded:  nil,
		RenewalFailed:     step.Wrap(StepTPM, "", host.ErrNoAnswer),
		RenewalRefused:    newLoginRejection("login", attest.RuleBootPolicy),
		RenewalRolledBack: &StepError{Step: StepProbe, Err: errors.New("not served"), RolledBack: true},
	} {
		if got := resultOf(err); got != want {
			t.Errorf("%v: %s", err, got)
		}
	}
	for kind, want := range map[bao.Kind]Result{
		bao.KindDenied: RenewalRefused, bao.KindRejected: RenewalRefused, bao.KindUnreachable: RenewalFailed, bao.KindSealed: RenewalFailed, bao.KindUnknownCA: RenewalFailed,
	} {
		err := step.Wrap(StepSign, "x", &bao.Error{Op: "sign", Kind: kind})
		if got := resultOf(err); got != want {
			t.Errorf("%s: %s", kind, got)
		}
		if failure := (&Agent{Hint: errhint.Of}).describeFailure(err); failure.Refused != (want == RenewalRefused) {
			t.Errorf("%s: %+v", kind, failure)
		}
	}
}

// newAgentWithRejectedLogins returns an agent with a simulated TPM and one certificate to renew. The
// fake OpenBao rejects one login for each of the given rules.
func newAgentWithRejectedLogins(t *testing.T, rules ...string) *loginFixture {
	t.Helper()
	f := newLoginFixture(t, newFakeBao(t, rules...))
	root := t.TempDir()
	f.installer = &install.Installer{Root: root, StateDir: "/state"}
	f.config.Certificates = []config.Certificate{{
		Name: "web", Profile: config.General, ForUsage: config.UsageClient, Key: "file", CommonName: "web.funlab.casa", Path: "pki_int", TTL: config.Duration{Duration: time.Hour},
		Files: config.Files{Folder: "/etc/web/omen"}, Service: config.Service{Action: config.ActionNone},
	}}
	return f
}

// The Observer must receive the step, the rule, the durations and the TPM command counts of a
// rejected renewal. Progress must be called as each step begins.
func TestObserverReceivesRejectedAttempt(t *testing.T) {
	f := newAgentWithRejectedLogins(t, "boot-policy")
	var observer recordingObserver
	var steps []Step
	f.Observer = &observer
	f.Progress = func(s Step) { steps = append(steps, s) }
	if _, err := f.Renew(t.Context(), nil); !IsRejected(err) {
		t.Fatal(err)
	}
	if len(observer.attempts) != 1 {
		t.Fatalf("%+v", observer.attempts)
	}
	got := observer.attempts[0]
	if got.Result != RenewalRefused || got.Step != StepLogin || got.Rule != attest.RuleBootPolicy || got.Ended.IsZero() || got.Commands["Quote"] != 1 {
		t.Errorf("%+v", got)
	}
	if want := []Step{StepTPM, StepKey, StepTPM, StepChallenge, StepTPM, StepLogin}; !slices.Equal(steps, want) {
		t.Errorf("steps: %v, not %v", steps, want)
	}
	if timedSteps := slices.Sorted(maps.Keys(got.Durations)); !slices.Equal(timedSteps, []Step{StepChallenge, StepKey, StepLogin, StepTPM}) || got.Durations[StepTPM] <= 0 {
		t.Errorf("spent: %v", got.Durations)
	}

	canceledCtx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := f.Renew(canceledCtx, nil); err == nil || len(observer.attempts) != 1 {
		t.Errorf("a canceled renewal was observed: %v, %+v", err, observer.attempts)
	}
}

// The hint is stored on disk, so that "omen-agent status" can show it from another process.
func TestStatusShowsHintOfLastFailure(t *testing.T) {
	f := newAgentWithRejectedLogins(t, "boot-policy")
	f.Hint = func(error) string { return "contact the operator" }
	if _, err := f.Renew(t.Context(), nil); err == nil {
		t.Fatal("not refused")
	}
	status, err := f.Status()
	if err != nil || status.Failure == nil || status.Failure.Hint != "contact the operator" || status.Failure.Rule != "boot-policy" {
		t.Errorf("%+v, %v", status.Failure, err)
	}
	if status.Clock == nil || status.Clock.Offset.Abs() > 10*time.Second {
		t.Errorf("clock: %+v", status.Clock)
	}
}

// The test logs failed renewals at debug level, and searches the journal output for the token and
// for private keys.
func TestJournalContainsNoTokensOrKeys(t *testing.T) {
	f := newAgentWithRejectedLogins(t, "boot-policy", "", "host-unknown", "cut")
	var logOutput bytes.Buffer
	send := func(message string, _ systemd.Priority, fields map[string]string) error {
		fmt.Fprintln(&logOutput, message, fields)
		return nil
	}
	f.log = slog.New(journald.NewWithSender(send, slog.LevelDebug, slog.DiscardHandler))
	f.installer.Log = f.log
	for range 4 {
		if _, err := f.Renew(t.Context(), nil); err != nil {
			f.log.Error("renewal failed", "error", err, "agent", f.Agent, "config", f.config)
		}
	}
	for _, want := range []string{"OMEN_RULE:boot-policy", "OMEN_RULE:host-unknown", "OMEN_STEP:login", "OMEN_STEP:sign"} {
		if !strings.Contains(logOutput.String(), want) {
			t.Errorf("no %s in %s", want, logOutput.String())
		}
	}
	for _, secret := range []string{"b.token", "PRIVATE KEY"} {
		if strings.Contains(logOutput.String(), secret) {
			t.Errorf("%q is in the log:\n%s", secret, logOutput.String())
		}
	}
}

// newAgentWithProbe returns an agent with one installed certificate whose service is probed at
// address. It also returns the agent's Observer and log output.
func newAgentWithProbe(t *testing.T, address string) (*loginFixture, *recordingObserver, *bytes.Buffer) {
	t.Helper()
	f := newAgentWithRejectedLogins(t)
	f.config.Certificates[0].Service.Probe = address
	must.OK(t, os.MkdirAll(filepath.Join(f.installer.Root, "etc/web"), 0o755))
	s := f.sets()[0]
	items, err := f.newSignedRenewal(t).installItems(s)
	must.OK(t, err)
	installtest.Interrupt(t, s.installer, items...)
	observer := new(recordingObserver)
	logOutput := new(bytes.Buffer)
	f.Observer = observer
	f.log = slog.New(slog.NewTextHandler(logOutput, nil))
	return f, observer, logOutput
}

func TestProbeAlarmLifecycle(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections and closes them without a handshake
	must.OK(t, err)
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			conn.Close()
		}
	}()
	defer listener.Close()
	f, observer, logOutput := newAgentWithProbe(t, listener.Addr().String())
	for range 2 { // both passes run within settleTime
		state := mustReconcile(t, f.Agent)
		if strings.Contains(logOutput.String(), "kind=served") || observer.states[0].Served["web"] || !state.RecheckSoon {
			t.Errorf("at first: %+v, %+v\n%s", state, observer.states[0].Served, logOutput)
		}
	}
	f.now = clockAheadBy(settleTime)
	for range 2 {
		if state := mustReconcile(t, f.Agent); state.RecheckSoon {
			t.Errorf("a recheck is still requested after the alarm: %+v", state)
		}
	}
	if len(observer.states) != 4 {
		t.Fatalf("%d states were observed:\n%s", len(observer.states), logOutput)
	}
	got := observer.states[2]
	if diff := cmp.Diff(map[string]bool{"web": false}, got.Served); diff != "" {
		t.Error(diff)
	}
	if got.TPM == nil || got.TPM.MaxTries == 0 || got.Time.IsZero() || len(got.Certificates) != 1 {
		t.Errorf("%+v", got)
	}
	if got.Level != alarm.Warning || !slices.ContainsFunc(got.Alarms, func(a Alarm) bool { return a.Kind == AlarmNotServed && a.Certificate == "web" }) {
		t.Errorf("alarms: %+v", got.Alarms)
	}
	if n := strings.Count(logOutput.String(), "event=alarm kind=served level=warning certificate=web"); n != 1 {
		t.Errorf("logged %d times:\n%s", n, logOutput)
	}
	next := *f.Agent // switch to a configuration without a probe
	next.config = &config.Config{Certificates: slices.Clone(f.config.Certificates)}
	next.history = history{}
	next.config.Certificates[0].Service.Probe = ""
	next.InheritFrom(f.Agent)
	mustReconcile(t, &next)
	if !strings.Contains(logOutput.String(), `msg="alarm resolved" event=alarm-over kind=served certificate=web`) || len(observer.states[4].Served) != 0 {
		t.Errorf("%s", logOutput)
	}
}

// If the agent cannot probe a service, it must raise an alarm, because it cannot tell which
// certificate the service presents.
func TestUnprobeableServiceRaisesAlarm(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)
	defer listener.Close()
	f, observer, logOutput := newAgentWithProbe(t, listener.Addr().String())
	f.config.Certificates[0].Service = config.Service{Action: "restart", Start: []string{"/bin/sleep", "60"}, Probe: listener.Addr().String()}
	mustReconcile(t, f.Agent)
	if alarms := observer.states[0].Alarms; !slices.ContainsFunc(alarms, func(entry Alarm) bool {
		return entry.Kind == AlarmNotServed && strings.Contains(entry.Reason, "cannot check which certificates the services of set web use")
	}) {
		t.Errorf("%+v\n%s", alarms, logOutput)
	}
	if got := f.buildReport(&observer.states[0]).Certificates[0].Observed; got != "unknown" {
		t.Errorf("the certificate is reported as %q", got)
	}
}

// mustReconcile runs a reconcile pass, and fails the test on an error.
func mustReconcile(t *testing.T, a *Agent) *State {
	t.Helper()
	state, err := a.Reconcile(t.Context())
	must.OK(t, err)
	return state
}

// clockAheadBy returns a clock that runs ahead of the real time by the given duration.
func clockAheadBy(ahead time.Duration) func() time.Time {
	return func() time.Time { return time.Now().Add(ahead) }
}

func TestReconcileSucceedsWithoutTPM(t *testing.T) {
	f, observer, _ := newAgentWithProbe(t, "")
	f.tpm.Device = "unix:" + filepath.Join(t.TempDir(), "absent")
	mustReconcile(t, f.Agent)
	if len(observer.states) != 1 || observer.states[0].TPM != nil {
		t.Errorf("%+v", observer.states)
	}
	canceledCtx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := f.Reconcile(canceledCtx); err != nil || len(observer.states) != 1 {
		t.Errorf("a canceled pass was observed: %v", err)
	}
}

func TestOnlySkewedClockIsRechecked(t *testing.T) {
	f, observer, _ := newAgentWithProbe(t, "")
	for _, tc := range []struct {
		offset       time.Duration
		wasRechecked bool
	}{{time.Second, false}, {-time.Hour, true}} {
		f.updateStateOrWarn(func(m *stateFile) { m.Record = Record{Host: "spire", Clock: &Clock{Offset: tc.offset}} })
		mustReconcile(t, f.Agent)
		clock := observer.states[len(observer.states)-1].Clock
		if wasRechecked := clock.Offset != tc.offset; wasRechecked != tc.wasRechecked || clock.IsSkewed() {
			t.Errorf("%s: %+v", tc.offset, clock)
		}
	}
	if r := f.loadState(); r.Host != "spire" {
		t.Errorf("the record lost the rest: %+v", r)
	}
}

// systemd requires each MESSAGE_ID to be 32 lowercase hex digits.
func TestEventsHaveUniqueMessageIDs(t *testing.T) {
	seen := map[string]Event{}
	for _, event := range Events() {
		id := event.MessageID()
		if len(id) != 32 || strings.Trim(id, "0123456789abcdef") != "" || seen[id] != "" {
			t.Errorf("%s: %q, as %s", event, id, seen[id])
		}
		seen[id] = event
	}
	if len(seen) != 8 {
		t.Errorf("%v", seen)
	}
}

// A service that keeps presenting the wrong certificate needs a restart. A closed port may just
// mean that the operator has stopped the service.
func TestProbeTriggersRenewalOnlyForWrongCertificate(t *testing.T) {
	wrongServer := httptest.NewUnstartedServer(http.NotFoundHandler())
	wrongServer.Config.ErrorLog = log.New(io.Discard, "", 0)
	wrongServer.StartTLS()
	defer wrongServer.Close()
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)
	closed.Close()
	for address, want := range map[string]Cause{wrongServer.Listener.Addr().String(): causeWrongCertificate, closed.Addr().String(): ""} {
		f, _, _ := newAgentWithProbe(t, address)
		os.Remove(filepath.Join(f.installer.Root, "state/web/journal")) // make the installation look verified
		wantDue(t, f.Agent, "")
		f.now = clockAheadBy(settleTime)
		next := mustReconcile(t, f.Agent).Next
		if cause, _ := next.EarlyRenewals(); cause != want || next.At.After(f.now()) != (want == "") {
			t.Errorf("%s: %+v", address, next)
		}
	}
}

func TestWrongCertificateRenewalSkipsOtherSets(t *testing.T) {
	wrongServer := httptest.NewUnstartedServer(http.NotFoundHandler())
	wrongServer.Config.ErrorLog = log.New(io.Discard, "", 0)
	wrongServer.StartTLS()
	defer wrongServer.Close()
	a, _ := newAgentWithInstalledSets(t)
	a.config.Certificates[1].Service.Probe = wrongServer.Listener.Addr().String()
	a.updateStateOrWarn(func(m *stateFile) { m.Applied = nil }) // pretend that the probe was always configured
	wantDue(t, a, "")
	a.now = clockAheadBy(settleTime)
	wantDue(t, a, causeWrongCertificate, "web")
}
