// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// TestServedReportsProbeResults probes the services when nothing is installed, when they serve the installed
// certificates, when they serve older ones, and when they are stopped.
func TestServedReportsProbeResults(t *testing.T) {
	h := newTestHost(t)
	items := h.allItems()
	if results, err := h.installer.ProbeServices(t.Context(), items); len(results.Served) > 0 || err != nil {
		t.Fatalf("nothing is installed: %v, %v", results.Served, err)
	}
	must.OK(t, h.renew(items...))
	before := h.snapshot("var/lib")
	expectServed := func(want map[string]bool) (all []Finding) {
		t.Helper()
		results, err := h.installer.ProbeServices(t.Context(), items)
		must.OK(t, err)
		all = results.Served
		got := map[string]bool{}
		for _, finding := range all {
			got[finding.Certificate] = finding.Err == nil
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s\n%v", diff, all)
		}
		return all
	}
	expectServed(map[string]bool{"verifier": true, "registrar": true})
	if diff := cmp.Diff(before, h.snapshot("var/lib")); diff != "" {
		t.Errorf("changed:\n%s", diff)
	}

	h.installAndCrash(h.allItems()...)
	for _, finding := range expectServed(map[string]bool{"verifier": false, "registrar": false}) {
		var wrongLeaf *probe.WrongLeafError
		if !errors.As(finding.Err, &wrongLeaf) || finding.Detail != wrongLeaf.Installed {
			t.Errorf("%s: %v", finding.Certificate, finding.Err)
		}
	}
	h.stopAll()
	expectServed(map[string]bool{"verifier": false, "registrar": false})
	h.startImpostor(keylime.Verifier)
	if results, err := h.installer.ProbeServices(t.Context(), items); err == nil || !strings.Contains(err.Error(), "which is not keylime_verifier") {
		t.Errorf("an impostor on the port was mistaken for the service: %v, %v", results.Served, err)
	}
}

// startImpostor starts a TLS server with an unrelated certificate on the port of a stopped service.
func (h *testHost) startImpostor(profile string) {
	h.t.Helper()
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	address := net.JoinHostPort("127.0.0.1", strconv.Itoa(h.port(profile)))
	var listener net.Listener
	var err error
	// Retry, because the killed service may not have released the port yet.
	wait.For(h.t, 10*time.Second, address+" to be free", func() bool {
		listener, err = net.Listen("tcp", address)
		return !errors.Is(err, syscall.EADDRINUSE)
	})
	must.OK(h.t, err)
	must.OK(h.t, server.Listener.Close())
	server.Listener = listener
	server.StartTLS()
	h.t.Cleanup(server.Close)
}
