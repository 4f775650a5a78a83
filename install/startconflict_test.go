// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"crypto/x509"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
)

// enabledController reports a stopped unit that starts at boot.
type enabledController struct{ service.Controller }

func (enabledController) Status(context.Context) (service.Status, error) {
	return service.Status{Activity: service.Stopped, Enabled: true}, nil
}

func TestDisabledUnitIsNotStartedNextToItsService(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newSandbox(t, "web", x509.ExtKeyUsageServerAuth)
	other := &fakeUnit{}
	s.startFakeSystemd(other.handleCall)
	old, next := s.newItem(), s.newItem()
	portTaken := func(f *serviceFixture) { f.serve(t, old) }
	otherRuns := func(*serviceFixture) { other.reset(nil) }
	enabled := func(f *serviceFixture) { f.svc.controller = enabledController{f.svc.controller} }
	renewal := func(f *serviceFixture) {
		f.hs.current.managed = true
		f.hs.current.files[0].Content = old.Chain
		f.change.next.files[0].Content = next.Chain
	}
	for _, tc := range []struct {
		name  string
		edit  serviceEdit
		cause string // "" if the unit may be started
	}{
		{"no conflict", unchanged, ""},
		{"port taken", portTaken, "is taken by"},
		{"other unit", otherRuns, "web-api.service is running"},
		{"enabled", combined(otherRuns, portTaken, enabled), ""},
		{"renewal", combined(otherRuns, renewal), "web-api.service is running"},
		{"other unit serves the old certificate", combined(otherRuns, portTaken, renewal), "web-api.service is running"},
		{"process serves the old certificate", combined(portTaken, renewal), "is serving the port"},
		{"systemd is unreachable", func(*serviceFixture) { must.OK(t, os.Remove("/run/bus")) }, "cannot be checked"},
	} {
		other.reset(map[string]any{"ActiveState": "inactive"})
		f := newServiceFixture(t)
		f.hs.generalMember.item.OtherUnits = []string{"web-api.service"}
		combined(stoppedNow, fromOriginalFiles, tc.edit)(f)
		f.svc.initialState = observe(t.Context(), f.hs, f.svc)
		if stays := f.hs.staysStopped(f.svc); stays != (tc.cause != "") {
			t.Fatalf("%s: stays stopped: %t", tc.name, stays)
		}
		if tc.cause == "" {
			continue
		}
		must.OK(t, f.change.restartAll(t.Context(), f.hs))
		if got := f.change.unverified[0]; !strings.Contains(got.Reason, tc.cause) || !strings.Contains(got.Remedy, "service.unit") {
			t.Errorf("%s: got %+v", tc.name, got)
		}
	}
}

func TestSocketOfStoppedUnitIsNeitherConflictNorProbed(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newSandbox(t, "web", x509.ExtKeyUsageServerAuth)
	unit := &fakeUnit{}
	s.startFakeSystemd(func(method string) map[string]any {
		if method == "Get" { // only the trigger's state is read as a single property
			return map[string]any{"ActiveState": "active"}
		}
		return unit.handleCall(method)
	})
	old, next := s.newItem(), s.newItem()
	for trigger, want := range map[string]bool{"web.socket": false, "web.timer": true} {
		f := unit.newFixture(t, map[string]any{"ActiveState": "inactive", "TriggeredBy": []string{trigger}})
		f.serve(t, old)
		f.hs.current.files[0].Content = old.Chain
		f.change.next.files[0].Content = next.Chain
		f.svc.initialState = observe(t.Context(), f.hs, f.svc)
		if conflict := f.svc.initialState.conflict; (conflict != nil) != want {
			t.Errorf("%s: conflict: %v", trigger, conflict)
		}
		if probed := checkOutdated(t.Context(), f.hs, f.change, f.svc, UnverifiedCertificate{}).Outdated; probed != want {
			t.Errorf("%s: probed: %t", trigger, probed)
		}
	}
}

func TestOnlyStoppedUnitIsReportedAsStarted(t *testing.T) {
	for name, tc := range map[string]struct {
		edit serviceEdit
		want int
	}{
		"was running":  {unchanged, 0},
		"was stopped":  {stoppedBefore, 1},
		"start failed": {combined(stoppedBefore, func(f *serviceFixture) { f.activity = service.Failed }), 0},
	} {
		f := newServiceFixture(t)
		f.change.restarted = f.hs.services
		tc.edit(f)
		if got := startedUnits(t.Context(), f.hs, f.change); len(got) != tc.want {
			t.Errorf("%s: got %q", name, got)
		}
	}
}
