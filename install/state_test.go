// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
)

// TestState checks that a single call reports on the files, the journal and the CAs. A failure to
// compare the CAs must not hide the other results.
func TestState(t *testing.T) {
	h := newTestHost(t)
	items := withoutKeyPairs([]Item{h.webItem()})
	if _, err := h.installer.State(items); !errors.Is(err, ErrNotInstalled) {
		t.Errorf("nothing is installed: %v", err)
	}
	d := deliverItem(t, h.installer, h.webItem())
	s, err := h.installer.State(items)
	must.OK(t, d.Err, err)
	want := &State{
		Generation: 1, Certificates: d.Certificates,
		Inspected: []Inspected{{Certificate: d.Certificates[0], DNSNames: []string{"web.test"}, Addresses: []string{"127.0.0.1"}}},
	}
	if chain := s.Inspected[0].Presented; len(chain) != 2 || len(s.Roots) != 1 || chain[1].CheckSignatureFrom(s.Roots[0]) != nil {
		t.Errorf("a chain of %d certificates, and %d roots", len(chain), len(s.Roots))
	}
	want.Roots, want.Inspected[0].Presented = s.Roots, s.Inspected[0].Presented
	if diff := cmp.Diff(want, s); diff != "" {
		t.Error(diff)
	}
	h.installAndCrash(h.webItem())
	must.OK(t, os.Remove(h.path("etc/web/omen/ca.crt")))
	items[0].CA = h.webItem().Key
	if s, err = h.installer.State(items); err != nil || s.Generation != 2 || !s.Unproven || len(s.Damage) != 1 || !s.NeedsRepair || s.TrustErr == nil {
		t.Errorf("%+v, %v", s, err)
	}
}

// TestProbeServicesClearsUnverifiedStatus checks that an unverified service is omitted from Served
// until it serves its certificate.
func TestProbeServicesClearsUnverifiedStatus(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	var configured atomic.Bool
	server := &fakeWebServer{t: t, crt: h.path("etc/web/omen/web.crt"), key: h.path(webKeyPath), reloadTrigger: h.path("reload-trigger"), ready: configured.Load}
	item := server.start(h.webItem())
	must.OK(t, deliverItem(t, h.installer, item).Err)
	for served := range 2 {
		configured.Store(served == 1)
		results, err := h.installer.ProbeServices(t.Context(), []Item{item})
		must.OK(t, err)
		if s, err := h.installer.State(nil); err != nil || len(results.Served) != served || len(s.Doubts) != 1-served {
			t.Errorf("%d served: %+v, %+v, %v", served, results, s, err)
		}
	}
}
