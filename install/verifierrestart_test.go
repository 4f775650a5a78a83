// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os"
	"testing"
	"time"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
)

// newVerifierHost returns a host whose verifier and registrar have just been started.
func newVerifierHost(t *testing.T) (*testHost, []Item) {
	h := newTestHost(t)
	items := h.allItems()
	must.OK(t, h.renew(items...))
	return h, items
}

// newVerifierFixture reads the host as a new process would, and records the actions on its verifier,
// which has been running for a day.
func newVerifierFixture(h *testHost, items []Item) *serviceFixture {
	hs := newHostState(h.installer)
	h.t.Cleanup(hs.close)
	must.OK(h.t, hs.prepare(h.t.Context(), withoutPEM(items)))
	svc := serviceByProfile(hs.services, keylime.Verifier)
	controller := &recordingController{activity: service.Running, startedAt: time.Now().Add(-24 * time.Hour)}
	svc.controller.Close()
	svc.controller = controller
	return &serviceFixture{recordingController: controller, hs: hs, svc: svc}
}

func TestStalledVerifierIsRestartedOnlyIfSafeAndDue(t *testing.T) {
	h, items := newVerifierHost(t)
	const recordFile = "var/lib/omen-agent/keylime/" + verifierRestartFile
	restartedAgo := func(ago time.Duration) serviceEdit {
		return func(f *serviceFixture) {
			must.OK(t, record.Write(f.hs.store.Dir, verifierRestartFile, &verifierRestartRecord{Version: 1, At: time.Now().Add(-ago)}))
		}
	}
	for name, tc := range map[string]serviceCase{
		"first stall":       {unchanged, "restart", false},
		"within the hour":   {restartedAgo(59 * time.Minute), "", false},
		"after an hour":     {restartedAgo(61 * time.Minute), "restart", false},
		"clock set back":    {restartedAgo(-24 * time.Hour), "restart", false},
		"corrupt record":    {func(*serviceFixture) { h.write(recordFile, "{", 0o600) }, "restart", false},
		"cannot record":     {func(*serviceFixture) { h.mkdir(recordFile + "/in-the-way") }, "", true},
		"just started":      {func(f *serviceFixture) { f.startedAt = time.Now() }, "", false},
		"not running":       {func(f *serviceFixture) { f.sinceErr = service.ErrNotRunning }, "", true},
		"stopped meanwhile": {stoppedNow, "", false},
		"cannot start":      {func(f *serviceFixture) { f.startableErr = errController }, "", true},
		"site's own files":  {fromOriginalFiles, "", false},
		"on another host":   {func(f *serviceFixture) { f.svc.profile.Name = keylime.Registrar }, "", false},
	} {
		t.Run(name, func(t *testing.T) {
			must.OK(t, os.RemoveAll(h.path(recordFile)))
			f := newVerifierFixture(h, items)
			tc.edit(f)
			restarted, err := restartVerifier(t.Context(), f.hs)
			tc.check(t, f, err)
			if restarted != (tc.wantActions != "") {
				t.Errorf("restarted: %t", restarted)
			}
		})
	}
}

func TestVerifierRestartLimitOutlivesProcessAndRenewal(t *testing.T) {
	h, items := newVerifierHost(t)
	first := newVerifierFixture(h, items)
	failingAction(first)
	_, err := restartVerifier(t.Context(), first.hs)
	serviceCase{wantActions: "restart", wantErr: true}.check(t, first, err)

	must.OK(t, h.renew(h.allItems()...))
	second := newVerifierFixture(h, items)
	_, err = restartVerifier(t.Context(), second.hs)
	serviceCase{}.check(t, second, err)
}

func TestVerifierIsNotRestartedDuringInstallation(t *testing.T) {
	h, items := newVerifierHost(t)
	if restarted, err := h.installer.RestartVerifier(t.Context(), items); restarted || err != nil {
		t.Errorf("right after a renewal: got %t, %v", restarted, err)
	}
	var err error
	d := deliverWith(t.Context(), h.order(h.allItems()...), Switched, func() { _, err = h.installer.RestartVerifier(t.Context(), items) })
	must.OK(t, d.Err)
	if !errors.Is(err, ErrBusy) {
		t.Errorf("during an installation: got %v", err)
	}
	h.installAndCrash(h.allItems()...)
	if _, err := h.installer.RestartVerifier(t.Context(), items); !errors.Is(err, ErrUnverified) {
		t.Errorf("after an interrupted installation: got %v", err)
	}
}
