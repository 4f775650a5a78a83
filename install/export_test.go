// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testtpm"
)

// checkExport checks that exporting the certificate "web" returns the chain and key of item, and
// the host's root.
func (h *testHost) checkExport(item Item) {
	h.t.Helper()
	got, err := h.installer.Export("web")
	must.OK(h.t, err)
	chain := parseChain(h.t, item)
	if len(got.Chain) != len(chain) || string(got.Chain[0]) != string(chain[0].Raw) || !got.Leaf.Equal(chain[0]) {
		h.t.Errorf("chain of %d, serial %x", len(got.Chain), got.Leaf.SerialNumber)
	}
	if string(got.Key) != string(item.Key) {
		h.t.Error("another key")
	}
	root, _ := pem.Decode(h.ca.RootPEM)
	if len(got.Roots) != 1 || string(got.Roots[0]) != string(root.Bytes) {
		h.t.Errorf("%d roots", len(got.Roots))
	}
}

// TestExportReturnsCurrentCertificateAndKey covers both plaintext and sealed keys.
func TestExportReturnsCurrentCertificateAndKey(t *testing.T) {
	h := newTestHost(t)
	h.installer.Open = fakeUnseal
	if _, err := h.installer.Export("web"); !errors.Is(err, ErrNotInstalled) {
		t.Errorf("nothing installed: %v", err)
	}
	first := h.webItem()
	must.OK(t, h.renew(first))
	h.checkExport(first)
	if _, err := h.installer.Export("other"); !errors.Is(err, ErrNotInstalled) {
		t.Errorf("another: %v", err)
	}
	second := withSealedKey(h.webItem())
	must.OK(t, h.renew(second))
	h.checkExport(second)
	h.reboot()
	if _, err := h.installer.Export("web"); !errors.Is(err, ErrNoPlainKey) {
		t.Errorf("sealed: %v", err)
	}
}

func TestExportRejectsUnusableGeneration(t *testing.T) {
	h := newTestHost(t)
	first := h.webItem()
	must.OK(t, h.renew(first))
	h.installAndRollBack(func() {
		if _, err := h.installer.Export("web"); !errors.Is(err, ErrUnverified) {
			t.Errorf("unverified: %v", err)
		}
	}, h.webItem())
	h.checkExport(first)

	bundle := h.path(webCurrentDir + "/ca.crt")
	originalBundle := h.read(webCurrentDir + "/ca.crt")
	must.OK(t, os.WriteFile(bundle, append([]byte(originalBundle), testca.New(t, "other").RootPEM...), 0o644))
	if _, err := h.installer.Export("web"); err == nil || !strings.Contains(err.Error(), "another program") {
		t.Errorf("changed: %v", err)
	}
	must.OK(t, os.WriteFile(bundle, []byte(originalBundle), 0o644))
	h.checkExport(first)

	chain, key := h.ca.Issue(t, testca.LeafOptions{Name: "web.test", Usages: testca.ServerUsage(), NotAfter: time.Now().Add(-time.Second)})
	h.rewriteGeneration(1, map[string]string{"web.crt": string(chain), "web.key": string(key)})
	if _, err := h.installer.Export("web"); err == nil || !strings.Contains(err.Error(), "expired") {
		t.Errorf("expired: %v", err)
	}
}

func TestExportRejectsTPMResidentKey(t *testing.T) {
	t.Parallel()
	h, tpm := newTestHost(t), testtpm.Start(t)
	h.installer.Sign = tpm.Sign
	must.OK(t, h.renew(h.withTPMKey(h.webItem(), tpm)))
	if _, err := h.installer.Export("web"); !errors.Is(err, ErrKeyInTPM) {
		t.Errorf("%v", err)
	}
}

func TestCheckValidAt(t *testing.T) {
	now := time.Now()
	leaf := &x509.Certificate{NotBefore: now, NotAfter: now.Add(time.Hour)}
	for offset, want := range map[time.Duration]bool{-time.Second: false, 0: true, time.Hour: true, time.Hour + time.Second: false} {
		if err := checkValidAt(leaf, now.Add(offset)); (err == nil) != want {
			t.Errorf("after %s: %v", offset, err)
		}
	}
}
