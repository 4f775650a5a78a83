// SPDX-License-Identifier: Apache-2.0

package install

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/errhint"
)

// allItems returns the items of a host that runs Keylime's verifier, registrar and tenant.
func (h *testHost) allItems() []Item {
	return []Item{
		h.item("verifier", keylime.Verifier), h.item("verifier-client", keylime.VerifierClient),
		h.item("registrar", keylime.Registrar), h.item("tenant", keylime.Tenant),
	}
}

// tenantItem returns an item for Keylime's tenant, which needs no service.
func (h *testHost) tenantItem() Item { return h.item("tenant", keylime.Tenant) }

func carryOverAllExcept(items []Item, except string) []Item {
	var result []Item
	for _, item := range items {
		if item.Name != except {
			item.Chain, item.Key = nil, nil
		}
		result = append(result, item)
	}
	return result
}

func TestFirstInstallation(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.allItems()...))
	for name, want := range map[string]struct {
		mode os.FileMode
		uid  int
	}{
		"var/lib/omen-agent":                              {0o711, 0},
		"var/lib/omen-agent/keylime":                      {0o711, 0},
		"var/lib/omen-agent/install.lock":                 {0o600, 0},
		"var/lib/omen-agent/keylime/gen-000001":           {0o711, 0},
		keylimeLiveDir + "/verifier.crt":                  {0o644, 0},
		keylimeLiveDir + "/verifier.key":                  {0o600, serviceUID},
		keylimeLiveDir + "/registrar.key":                 {0o600, serviceUID},
		keylimeLiveDir + "/tenant.key":                    {0o600, serviceUID},
		keylimeLiveDir + "/verifier-client.key":           {0o600, serviceUID},
		keylimeLiveDir + "/ca.crt":                        {0o644, 0},
		"etc/keylime/verifier.conf.d":                     {0o750, 0},
		"etc/keylime/verifier.conf.d/50-omen.conf":        {0o440, 0},
		"etc/keylime/tenant.conf.d/" + keylime.DropInFile: {0o440, 0},
	} {
		if mode, uid := h.modeAndOwner(name); mode != want.mode || uid != want.uid {
			t.Errorf("%s: %o of %d, want %o of %d", name, mode, uid, want.mode, want.uid)
		}
	}
	target, err := os.Readlink(h.path("etc/keylime/certs"))
	must.OK(t, err)
	if target != keylime.LiveDir {
		t.Errorf("link to %q", target)
	}
	for _, name := range []string{"/ca.crt", "/clients-ca.crt"} {
		if got := h.read(keylimeLiveDir + name); got != string(h.ca.Bundle()) {
			t.Errorf("%s is not intermediate and root:\n%s", name, got)
		}
	}
	for _, profile := range []string{keylime.Verifier, keylime.Registrar} {
		if got, want := h.servedSerial(profile), h.installedSerial(strings.TrimPrefix(profile, "keylime-")); got != want {
			t.Errorf("%s serves %s, installed is %s", profile, got, want)
		}
	}
	for _, finding := range h.installer.Verify(t.Context(), h.allItems()) {
		if finding.Err != nil {
			t.Errorf("%s: %s: %v", finding.Certificate, finding.Check, finding.Err)
		}
	}
}

func TestPartialRenewalCarriesOverOtherCertificates(t *testing.T) {
	h := newTestHost(t)
	items := h.allItems()
	must.OK(t, h.renew(items...))
	verifier, registrar := h.installedSerial("verifier"), h.installedSerial("registrar")
	pid := h.read("run/keylime_registrar.pid")

	items[0] = h.item("verifier", keylime.Verifier)
	must.OK(t, h.renew(carryOverAllExcept(items, "verifier")...))
	if h.installedSerial("verifier") == verifier {
		t.Error("verifier was not renewed")
	}
	if h.installedSerial("registrar") != registrar || h.read("run/keylime_registrar.pid") != pid {
		t.Error("registrar was touched")
	}
	if mode, uid := h.modeAndOwner(keylimeLiveDir + "/registrar.key"); mode != 0o600 || uid != serviceUID {
		t.Errorf("carried key: %o of %d", mode, uid)
	}
}

// invalidInputs returns functions that each introduce one defect into the items or the host.
func invalidInputs() map[string]func(_ *testHost, items []Item) []Item {
	return map[string]func(_ *testHost, items []Item) []Item{
		"wrong key": func(_ *testHost, items []Item) []Item { items[0].Key = items[2].Key; return items },
		"server as client": func(_ *testHost, items []Item) []Item {
			items[3].Chain, items[3].Key = items[0].Chain, items[0].Key
			return items
		},
		"both usages": func(h *testHost, items []Item) []Item {
			return h.reissueVerifier(items, testca.LeafOptions{Usages: append(testca.ServerUsage(), testca.ClientUsage()...)})
		},
		"no usage": func(h *testHost, items []Item) []Item { return h.reissueVerifier(items, testca.LeafOptions{}) },
		"any usage": func(h *testHost, items []Item) []Item {
			return h.reissueVerifier(items, testca.LeafOptions{Usages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageAny}})
		},
		"expired": func(h *testHost, items []Item) []Item {
			return h.reissueVerifier(items, testca.LeafOptions{Usages: testca.ServerUsage(), NotAfter: time.Now().Add(-time.Minute)})
		},
		"other root":        func(h *testHost, items []Item) []Item { items[0].CA = testca.New(h.t, "other").RootPEM; return items },
		"intermediate only": func(h *testHost, items []Item) []Item { items[0].CA = h.ca.IntermediatePEM; return items },
		"no CA":             func(_ *testHost, items []Item) []Item { items[0].CA = nil; return items },
		"key in the chain": func(_ *testHost, items []Item) []Item {
			items[0].Chain = append(items[0].Chain, items[0].Key...)
			return items
		},
		"two keys": func(_ *testHost, items []Item) []Item {
			items[0].Key = append(items[0].Key, items[0].Key...)
			return items
		},
		"chain too large": func(_ *testHost, items []Item) []Item {
			items[0].Chain = bytes.Repeat([]byte("x"), keypair.MaxFile+1)
			return items
		},
		"key without chain":  func(_ *testHost, items []Item) []Item { items[0].Chain = nil; return items },
		"path as name":       func(_ *testHost, items []Item) []Item { items[0].Name = "../verifier"; return items },
		"name of the bundle": func(_ *testHost, items []Item) []Item { items[0].Name = "ca"; return items },
		"name of the clients' bundle": func(_ *testHost, items []Item) []Item {
			items[0].Name = "clients-ca"
			return items
		},
		"profile twice":   func(h *testHost, items []Item) []Item { return append(items, h.item("second", keylime.Verifier)) },
		"unknown profile": func(_ *testHost, items []Item) []Item { items[0].Profile = "nginx"; return items },
		"client alone":    func(_ *testHost, items []Item) []Item { return items[1:] },
		"nothing new":     func(_ *testHost, items []Item) []Item { return carryOverAllExcept(items, "") },
		"no user":         func(_ *testHost, items []Item) []Item { items[0].Service.User = "nobody-here"; return items },
		"no command":      func(_ *testHost, items []Item) []Item { items[0].Service.Start = nil; return items },
		"no main file": func(h *testHost, items []Item) []Item {
			must.OK(h.t, os.Remove(h.path("etc/keylime/registrar.conf")))
			return items
		},
		"overridden": func(h *testHost, items []Item) []Item {
			h.write("etc/keylime/verifier.conf.d/99-site.conf", "[verifier]\nserver_cert = mine.crt\n", 0o440)
			return items
		},
		"overridden by a backup": func(h *testHost, items []Item) []Item {
			h.write("etc/keylime/tenant.conf.d/50-omen.conf.bak-20260210", "[tenant]\nClient_Key: x\n", 0o440)
			return items
		},
	}
}

func TestInvalidInputIsRejectedBeforeAnyWrite(t *testing.T) {
	t.Parallel()
	for name, mutate := range invalidInputs() {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			items := mutate(h, h.allItems())
			before := h.snapshot("etc")
			err := h.renew(items...)
			if err == nil {
				t.Fatal("accepted")
			}
			t.Log(err)
			if diff := cmp.Diff(before, h.snapshot("etc")); diff != "" {
				t.Errorf("/etc changed:\n%s", diff)
			}
			if left := h.snapshot("var/lib/omen-agent/keylime"); len(left) != 1 {
				t.Errorf("left: %v", left)
			}
			if _, err := os.Stat(h.path("run")); err == nil {
				t.Error("something was started")
			}
		})
	}
}

// reissueVerifier replaces the verifier's certificate in items with one that is issued according to
// want.
func (h *testHost) reissueVerifier(items []Item, want testca.LeafOptions) []Item {
	want.Name = "verifier.keylime.test"
	items[0].Chain, items[0].Key = h.ca.Issue(h.t, want)
	return items
}

func TestErrorsIncludeHint(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, os.Remove(h.path("etc/keylime/registrar.conf")))
	err := h.renew(h.allItems()...)
	if !errors.Is(err, keylime.ErrNoMainFile) || !strings.Contains(errhint.Of(err), "Keylime needs registrar.conf") {
		t.Errorf("%v; hint: %s", err, errhint.Of(err))
	}
	items := newTestHost(t).allItems()
	items[0].Service.User = "nobody-here"
	err = newTestHost(t).renew(items...)
	if !errors.Is(err, ErrMissingUser) || !strings.Contains(errhint.Of(err), "check the name in agent.toml") {
		t.Errorf("%v; hint: %s", err, errhint.Of(err))
	}
}

func TestConcurrentInstallReturnsErrBusy(t *testing.T) {
	h := newTestHost(t)
	var secondErr error
	first := deliverWith(t.Context(), h.order(h.tenantItem()), Switched, func() {
		secondErr = h.deliver(Order{Installer: &Installer{Root: h.root}, Items: []Item{h.tenantItem()}}).Err
	})
	if !errors.Is(secondErr, ErrBusy) || errhint.Of(secondErr) == "" {
		t.Errorf("got %v", secondErr)
	}
	must.OK(t, first.Err)
	must.OK(t, h.renew(h.tenantItem()))
}

func TestKeyIsRedactedInAllOutputFormats(t *testing.T) {
	item := newTestHost(t).item("tenant", keylime.Tenant)
	secret := strings.Split(string(item.Key), "\n")[1]
	var logged bytes.Buffer
	slog.New(slog.NewJSONHandler(&logged, nil)).Info("x", "item", item, "key", item.Key)
	slog.New(slog.NewTextHandler(&logged, nil)).Info("x", "item", item, "key", item.Key)
	encoded, err := json.Marshal(item)
	must.OK(t, err)
	texts := []string{logged.String(), string(encoded), item.Key.String()}
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x", "%d", "%02X"} {
		texts = append(texts, fmt.Sprintf(verb, item.Key), fmt.Sprintf(verb, item))
	}
	for _, content := range texts {
		if strings.Contains(content, secret) || strings.Contains(content, fmt.Sprintf("%x", secret)) || strings.Contains(content, strings.Trim(fmt.Sprint([]byte(secret)), "[]")) {
			t.Errorf("the key shows in %.120q", content)
		}
	}
}

func TestInstallRejectsUntrustedPaths(t *testing.T) {
	for name, mutate := range map[string]func(h *testHost){
		"belongs to the service": func(h *testHost) { h.mkdir("var/lib/omen-agent"); h.chown("var/lib/omen-agent", serviceUID) },
		"state is a symlink to a service's directory": func(h *testHost) {
			h.mkdir("tmp")
			h.chown("tmp", serviceUID)
			must.OK(h.t, os.Symlink("/tmp", h.path("var/lib/omen-agent")))
		},
		"store is a symlink": func(h *testHost) {
			h.mkdir("tmp")
			h.mkdir("var/lib/omen-agent")
			must.OK(h.t, os.Symlink("../../../tmp", h.path("var/lib/omen-agent/keylime")))
		},
		"conf.d is a link": func(h *testHost) {
			h.mkdir("tmp")
			must.OK(h.t, os.Symlink("../../tmp", h.path("etc/keylime/verifier.conf.d")))
		},
		"drop-in is a link": func(h *testHost) {
			h.write("tmp/victim", "[verifier]\n", 0o644)
			h.mkdir("etc/keylime/verifier.conf.d")
			must.OK(h.t, os.Symlink("../../../tmp/victim", h.path("etc/keylime/verifier.conf.d/50-omen.conf")))
		},
		"certs is an unmanaged symlink": func(h *testHost) { must.OK(h.t, os.Symlink("/etc/pki", h.path("etc/keylime/certs"))) },
		"certs is a file":               func(h *testHost) { h.write("etc/keylime/certs", "x", 0o644) },
		"lock is a link": func(h *testHost) {
			h.mkdir("var/lib/omen-agent")
			must.OK(h.t, os.Symlink("/etc/passwd", h.path("var/lib/omen-agent/install.lock")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			mutate(h)
			before := h.snapshot("etc")
			err := h.renew(h.allItems()...)
			if err == nil {
				t.Fatal("accepted")
			}
			t.Log(err)
			if diff := cmp.Diff(before, h.snapshot("etc")); diff != "" {
				t.Errorf("/etc changed:\n%s", diff)
			}
			if _, err := os.Stat(h.path("tmp/gen-000001")); err == nil {
				t.Error("written through a link")
			}
		})
	}
}

func TestCanceledReloadIsRolledBack(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.allItems()...))
	before := h.installedSerial("verifier")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if d := deliverWith(ctx, h.order(h.allItems()...), Switched, cancel); d.Err == nil || d.Stage != Restarting || !d.RolledBack {
		t.Fatalf("got %+v, want a failed reload and a rollback", d)
	}
	if h.installedSerial("verifier") != before || h.servedSerial(keylime.Registrar) != h.installedSerial("registrar") {
		t.Error("not as before")
	}
}
