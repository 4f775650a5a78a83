// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/util/safefs"
)

func TestProbeOutranksFailedHook(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	const site, reload = "wiki.apps.test", reloadNginx
	s := startVirtualHosts(t, sameCertificate, site)
	renew := func(hook string) (Item, *Delivery, string) {
		s.write("/srv/hook", hook)
		item := s.newItemFor(site)
		d := deliverItem(t, s.installer, item)
		return item, d, must.Get(s.installer.State([]Item{item}))(t).ReloadFailure
	}

	item, d, failure := renew(reload + "; echo cannot reach https://chat.test/TOKEN; exit 7")
	if d.Err != nil || len(d.Doubts) > 0 || d.Certificates[0].Serial != leafSerial(t, item) || s.describePort() != "in use" {
		t.Fatalf("after the reload: got %+v", d)
	}
	if failure != "reload with /bin/sh: exit status 7" {
		t.Errorf("the recorded failure is %q", failure)
	}

	if _, d, failure = renew(reload); d.Err != nil || failure != "" {
		t.Errorf("after a repair: got %+v, and the recorded failure %q", d, failure)
	}

	s.installer.Outage = 2 * time.Second
	if _, d, failure = renew("exit 3"); !d.RolledBack || !strings.Contains(d.Err.Error(), "exit status 3") || failure != "" {
		t.Errorf("before the reload: got %+v, and the recorded failure %q", d, failure)
	}

	s.item.Service.Probe = ""
	if _, d, _ = renew(reload + "; exit 7"); !d.RolledBack {
		t.Errorf("without a probe: got %+v", d)
	}
}

func TestOnlyFailedReloadIsProbed(t *testing.T) {
	h := newTestHost(t)
	item := h.webItem()
	reloadErr := &service.ReloadError{Err: errController}
	for actionErr, want := range map[error]bool{reloadErr: true, errController: false, &service.UnfinishedError{}: false} {
		f := newServiceFixture(t)
		f.serve(t, item)
		f.hs.config.Outage = time.Minute
		f.change.next.files = []safefs.File{fileset.PublicFile("web.crt", item.Chain), fileset.PublicFile("ca.crt", h.ca.Bundle())}
		if got := hasLoadedDespite(t.Context(), f.hs, f.change.next, f.svc, actionErr); got != want {
			t.Errorf("%T: got %t; the probe returns %v", actionErr, got, checkServed(t.Context(), f.change.next, f.svc))
		}
	}
}

func TestFailedHookThatLeavesUnitDownIsRolledBackAtOnce(t *testing.T) {
	restart := func(ctx context.Context, f *serviceFixture) error {
		f.svc.address = "127.0.0.1:1"
		f.actionErr = &service.ReloadError{Err: errController}
		start := time.Now()
		_, _, err := restartService(ctx, f.hs, f.change, f.svc)
		if waited := time.Since(start); waited >= settleTimeout {
			t.Errorf("the rollback has waited for %s", waited)
		}
		return err
	}
	runServiceCases(t, restart, map[string]serviceCase{"stopped": {edit: combined(hooked, stoppedByHook), wantActions: "reload", wantErr: true}})
}

func TestOnlyAnotherReloadEndsFailure(t *testing.T) {
	for name, tc := range map[string]struct {
		action             string
		wasReloaded, stays bool
	}{
		"reloaded":     {action: ActReload, wasReloaded: true},
		"left stopped": {action: ActReload, stays: true},
		"hook removed": {action: ActNone},
	} {
		f := newServiceFixture(t)
		f.svc.action = tc.action
		if tc.wasReloaded {
			f.change.restarted = f.hs.services
		}
		must.OK(t, writeReloadFailure(f.hs, errController))
		must.OK(t, f.change.recordReloads(f.hs))
		if failure := must.Get(readReloadFailure(f.hs))(t); (failure != "") != tc.stays {
			t.Errorf("%s: the recorded failure is %q", name, failure)
		}
	}
}
