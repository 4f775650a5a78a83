// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/tls"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// serve gives the service a port that presents the certificate of item. The returned function
// replaces that certificate.
func (f *serviceFixture) serve(t *testing.T, item Item) (present func(Item)) {
	var config atomic.Pointer[tls.Config]
	present = func(item Item) {
		pair := must.Get(tls.X509KeyPair(item.Chain, item.Key))(t)
		config.Store(&tls.Config{Certificates: []tls.Certificate{pair}})
	}
	present(item)
	current := func(*tls.ClientHelloInfo) (*tls.Config, error) { return config.Load(), nil }
	listener := must.Get(tls.Listen("tcp", "127.0.0.1:0", &tls.Config{GetConfigForClient: current}))(t)
	server := &http.Server{ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)}
	go server.Serve(listener)
	t.Cleanup(func() { server.Close() })
	f.svc.address = listener.Addr().String()
	f.hs.config.Outage = time.Nanosecond // the first failed probe decides
	return present
}

func TestRollbackRestartsOnlyServiceThatNoLongerWorks(t *testing.T) {
	h := newTestHost(t)
	old, rejected := h.webItem(), h.webItem()
	works := func(f *serviceFixture) {
		f.change.next.files = []safefs.File{fileset.PublicFile("web.crt", rejected.Chain), fileset.PublicFile("ca.crt", h.ca.Bundle())}
	}
	for name, tc := range map[string]serviceCase{
		"works with the new file": {combined(reloadable, works), "", true},
		"fails verification":      {reloadable, "restart", false},
		"serves as before":        {combined(reloadable, func(f *serviceFixture) { f.svc.initialState.leaf = parseChain(t, rejected)[0] }), "", false},
		"serves a verified file":  {combined(reloadable, func(f *serviceFixture) { f.hs.lastVerified.files[0].Content = rejected.Chain }), "", false},
		"restart fails":           {combined(reloadable, failingAction), "restart", true},
		"already restarted":       {unchanged, "", true},
		"can only be reloaded":    {combined(reloadable, unobservable), "", true},
		"would not start again":   {combined(reloadable, func(f *serviceFixture) { f.startableErr = service.ErrCannotStart }), "", true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newServiceFixture(t)
			present := f.serve(t, rejected)
			f.afterAction = func() { present(old) }
			f.svc.initialState.leaf = parseChain(t, old)[0]
			tc.edit(f)
			err := awaitPreviousCertificate(t.Context(), f.hs, f.change, f.svc, f.hs.lastVerified)
			tc.check(t, f, err)
		})
	}
}

func TestOldCertificateFailsServiceThatReadsManagedFiles(t *testing.T) {
	h := newTestHost(t)
	old, next := h.webItem(), h.webItem()
	for name, edit := range map[string]serviceEdit{
		"served the installed file": func(f *serviceFixture) { f.svc.initialState.servedInstalled = true },
		"served a verified file":    func(f *serviceFixture) { f.hs.lastVerified.files[0].Content = old.Chain },
		"verified files unreadable": func(f *serviceFixture) { f.hs.lastVerified.readErr = syscall.EIO },
	} {
		f := newServiceFixture(t)
		f.serve(t, old)
		f.svc.initialState.leaf = parseChain(t, old)[0]
		f.change.next.files = []safefs.File{fileset.PublicFile("web.crt", next.Chain), fileset.PublicFile("ca.crt", h.ca.Bundle())}
		edit(f)
		if _, err := awaitNewCertificate(t.Context(), f.hs, f.change.next, f.svc); !errors.As(err, new(*probe.WrongLeafError)) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

// A connection would start a socket-activated service with the old files.
func TestStoppedServiceIsNotProbed(t *testing.T) {
	h := newTestHost(t)
	old, next := h.webItem(), h.webItem()
	for activity, want := range map[service.Activity]bool{service.Running: true, service.Stopped: false} {
		f := newServiceFixture(t)
		f.serve(t, old)
		f.activity = activity
		if probed := observe(t.Context(), f.hs, f.svc).leaf != nil; probed != want {
			t.Errorf("%s: probed before the change: %t", activity, probed)
		}
		f.hs.current.files[0].Content = old.Chain
		f.change.next.files[0].Content = next.Chain
		if probed := checkOutdated(t.Context(), f.hs, f.change, f.svc, UnverifiedCertificate{}).Outdated; probed != want {
			t.Errorf("%s: probed after the change: %t", activity, probed)
		}
	}
}

func TestAgentIsNotRestartedWithoutRegistrar(t *testing.T) {
	registrarRestarts := func(f *serviceFixture) {
		f.change.toRestart = append(f.change.toRestart, &managedService{profile: keylime.Profile{Name: keylime.Registrar}, controller: service.Untouched{}})
	}
	attesting := func(f *serviceFixture) {
		f.hs.config.Attestation = keylime.Attestation{Registrar: "127.0.0.1", Address: "127.0.0.1"}
	}
	for name, tc := range map[string]struct {
		edit                        serviceEdit
		wantPlanErr, wantRestartErr bool
	}{
		"running":                  {unchanged, true, true},
		"stopped":                  {stoppedBefore, false, false},
		"needed for attestation":   {combined(stoppedBefore, startAttestation, attesting), true, true},
		"registrar restarts first": {registrarRestarts, false, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newServiceFixture(t)
			h := &testHost{t: t, root: f.hs.config.Root}
			h.write("etc/keylime/agent.conf", "[agent]\nregistrar_port = \"invalid\"\n", 0o644)
			f.svc.profile, _ = keylime.Find(keylime.Agent)
			tc.edit(f)
			_, err := checkRestarts(t.Context(), f.hs, f.change)
			checkFailed(t, err, tc.wantPlanErr)
			_, _, err = restartService(t.Context(), f.hs, f.change, f.svc)
			serviceCase{wantErr: tc.wantRestartErr}.check(t, f, err)
		})
	}
}

func TestFailedStartNamesTakenPortAndGuessesNothing(t *testing.T) {
	h := newTestHost(t)
	f := newServiceFixture(t)
	f.serve(t, h.webItem())
	combined(stoppedBefore, exited)(f)
	f.svc.initialState.portTaken = true
	f.hs.generalMember.owner.guessed = true
	_, err := awaitNewCertificate(t.Context(), f.hs, f.change.next, f.svc)
	if !errors.Is(err, service.ErrNotRunning) {
		t.Fatalf("got %v", err)
	}
	got := logUnverified(f.hs, *unverifiedStartFailed(t.Context(), f.hs, f.svc, err))
	if !strings.Contains(got.Reason, "is taken by") || got.Remedy != "" {
		t.Errorf("got %+v", got)
	}
}

// A reload by signal succeeds even if the service then rejects its configuration.
func TestReloadWithoutEffectSuggestsNoRestart(t *testing.T) {
	f := newServiceFixture(t)
	reloadable(f)
	if hint := errhint.Of(addTimeoutHint(f.hs.config.Set, f.svc, new(probe.WrongLeafError))); strings.Contains(hint, "restart") {
		t.Errorf("got %q", hint)
	}
}
