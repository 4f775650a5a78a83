// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/errhint"
)

// A service owns its key file and can reach the copy in the store. Damaging that copy must not
// block the renewal of the host's certificates.
func TestDamagedKeyDoesNotBlockRenewal(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(h *testHost, key string){
		"hard link": func(h *testHost, key string) { must.OK(h.t, os.Link(h.path(key), h.path("var/second"))) },
		"too large": func(h *testHost, key string) { h.write(key, strings.Repeat("x", keypair.MaxFile+1), 0o600) },
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			must.OK(t, h.renew(h.allItems()...))
			before := h.installedSerial("verifier")
			damage(h, "var/lib/omen-agent/keylime/gen-000001/verifier.key")
			if current, err := h.installer.Current(); err != nil || len(current.Certificates) == 0 {
				t.Errorf("current: %+v, %v", current, err)
			}
			must.OK(t, h.renew(h.allItems()...))
			if h.installedSerial("verifier") == before || h.servedSerial(keylime.Verifier) != h.installedSerial("verifier") {
				t.Error("not renewed")
			}
		})
	}
}

// The keylime user owns /etc/keylime, so it can replace a configuration file with a FIFO.
func TestFIFOAsConfigFileDoesNotHang(t *testing.T) {
	h := newTestHost(t)
	items := h.allItems()
	must.OK(t, syscall.Mkfifo(h.path("etc/keylime/agent.conf"), 0o644))
	items = append(items, h.item("agent", keylime.Agent))
	done := make(chan error, 1)
	go func() { done <- h.renew(items...) }()
	select {
	case err := <-done:
		if err == nil || !strings.Contains(err.Error(), "not a regular file") {
			t.Errorf("got %v", err)
		}
	case <-time.After(20 * time.Second):
		t.Fatal("blocked on the FIFO")
	}
}

// The store could not read back more than record.MaxFiles original files, so the installation must fail
// without changing anything.
func TestInstallRejectsTooManyFiles(t *testing.T) {
	h := newTestHost(t)
	h.writeManualSetup()
	for n := range record.MaxFiles - 4 { // writeManualSetup has written five files
		h.write(fmt.Sprintf("etc/keylime/certs/more-%03d.crt", n), string(h.ca.IntermediatePEM), 0o644)
	}
	before := h.snapshot("etc")
	err := h.renew(h.allItems()...)
	if err == nil || errhint.Of(err) == "" {
		t.Errorf("got %v", err)
	}
	if _, err := h.installer.Current(); !errors.Is(err, ErrNotInstalled) {
		t.Errorf("current: %v", err)
	}
	if diff := cmp.Diff(before, h.snapshot("etc")); diff != "" {
		t.Errorf("/etc changed:\n%s", diff)
	}
}

// The previous generation is unusable if its certificate does not chain to its CA file. The new
// generation must then stay installed, even though its service fails.
func TestNoRollbackToCertificateFromUntrustedCA(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	must.OK(t, h.renew(h.allItems()...))
	chain, key := testca.New(t, "other").Issue(t, testca.LeafOptions{Name: "verifier.keylime.test", Usages: testca.ServerUsage()})
	h.write("var/lib/omen-agent/keylime/gen-000001/verifier.crt", string(chain), 0o644)
	h.write("var/lib/omen-agent/keylime/gen-000001/verifier.key", string(key), 0o600)

	items := h.allItems()
	h.addVerifierArgsOnce(items, "-cert", "/nonexistent")
	if err := h.renew(items...); !errors.Is(err, ErrRollbackImpossible) {
		t.Fatalf("got %v", err)
	}
	if got, err := h.installer.Current(); err != nil || got.Generation != 2 {
		t.Errorf("current: %+v, %v; want the new set kept", got, err)
	}
}
