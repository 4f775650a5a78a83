// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
)

func TestExternalChangesAreReportedAsDamage(t *testing.T) {
	storedPath := func(name string) string { return "var/lib/omen-agent/keylime/gen-000001/" + name }
	for name, tc := range map[string]struct {
		mutate func(h *testHost)
		want   Damage
	}{
		"changed":   {func(h *testHost) { h.write(storedPath("tenant.crt"), "x", 0o644) }, Damage{File: "tenant.crt", Certificate: "tenant", Harm: Changed}},
		"key":       {func(h *testHost) { h.write(storedPath("tenant.key"), string(h.tenantItem().Key), 0o600) }, Damage{File: "tenant.key", Certificate: "tenant", Harm: Changed}},
		"removed":   {func(h *testHost) { must.OK(h.t, os.Remove(h.path(storedPath("tenant.key")))) }, Damage{File: "tenant.key", Certificate: "tenant", Harm: Missing}},
		"added":     {func(h *testHost) { h.write(storedPath("notes.txt"), "x", 0o644) }, Damage{File: "notes.txt", Certificate: "notes", Harm: Added}},
		"symlink":   {func(h *testHost) { h.replaceWithSymlink(storedPath("tenant.key"), "/etc/shadow") }, Damage{File: "tenant.key", Certificate: "tenant", Harm: Changed}},
		"hard link": {func(h *testHost) { must.OK(h.t, os.Link(h.path(storedPath("tenant.key")), h.path("var/x"))) }, Damage{File: "tenant.key", Certificate: "tenant", Harm: Changed}},
		"CA file":   {func(h *testHost) { h.write(storedPath(keylime.BundleFile), "", 0o644) }, Damage{File: keylime.BundleFile, Harm: Changed}},
		"manifest":  {func(h *testHost) { h.write(storedPath(generation.ManifestName), "{}", 0o600) }, Damage{File: generation.ManifestName, Harm: Changed}},
		"no list":   {func(h *testHost) { must.OK(h.t, os.Remove(h.path(storedPath(generation.ManifestName)))) }, Damage{File: generation.ManifestName, Harm: Missing}},
		"mode":      {func(h *testHost) { must.OK(h.t, os.Chmod(h.path(storedPath("tenant.key")), 0o644)) }, Damage{File: "tenant.key", Certificate: "tenant", Harm: Reowned, Mended: true}},
		"owner":     {func(h *testHost) { h.chown(storedPath("tenant.key"), 0) }, Damage{File: "tenant.key", Certificate: "tenant", Harm: Reowned, Mended: true}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newTestHost(t)
			items := []Item{h.tenantItem()}
			must.OK(t, h.renew(items...))
			tc.mutate(h)
			current, err := h.installer.Current()
			wantUnrepaired := tc.want
			wantUnrepaired.Mended = false
			if err != nil || !slices.Contains(current.Damage, wantUnrepaired) {
				t.Errorf("current: %+v, %v", current, err)
			}
			findings := slices.DeleteFunc(h.installer.Verify(t.Context(), items), func(finding Finding) bool { return finding.Check != unmodifiedCheck })
			if len(findings) != 1 || findings[0].Err == nil {
				t.Errorf("verify: %v", findings)
			}
			if got, err := h.installer.Repair(); err != nil || !slices.Equal(got, []Damage{tc.want}) {
				t.Errorf("repair: %+v, %v", got, err)
			}
			if got := must.Get(h.installer.Current())(t).Damage; (len(got) == 0) != tc.want.Mended {
				t.Errorf("afterwards: %+v", got)
			}
			must.OK(t, h.renew(h.tenantItem())) // the damage must not block a renewal
			if got := must.Get(h.installer.Current())(t).Damage; len(got) > 0 {
				t.Errorf("after a renewal: %+v", got)
			}
		})
	}
}

// replaceWithSymlink replaces the named file with a symlink to target.
func (h *testHost) replaceWithSymlink(name, target string) {
	h.t.Helper()
	must.OK(h.t, os.Remove(h.path(name)))
	must.OK(h.t, os.Symlink(target, h.path(name)))
}

func TestDamagedCertificateIsNotCarriedOver(t *testing.T) {
	storedPath := func(name string) string { return keylimeCurrentDir + "/" + name }
	for name, tc := range map[string]struct {
		mutate func(h *testHost)
		want   []string // certificates that must be reissued, besides the verifier's
	}{
		"certificate": {func(h *testHost) { h.write(storedPath("registrar.crt"), string(h.ca.RootPEM), 0o644) }, []string{"registrar"}},
		"key":         {func(h *testHost) { must.OK(h.t, os.Remove(h.path(storedPath("tenant.key")))) }, []string{"tenant"}},
		"CA file":     {func(h *testHost) { h.write(storedPath("ca.crt"), string(h.ca.RootPEM), 0o644) }, []string{"verifier-client", "registrar", "tenant"}},
		"manifest":    {func(h *testHost) { must.OK(h.t, os.Remove(h.path(storedPath(generation.ManifestName)))) }, []string{"verifier-client", "registrar", "tenant"}},
		"mode alone":  {func(h *testHost) { must.OK(h.t, os.Chmod(h.path(storedPath("registrar.key")), 0o666)) }, nil},
		"added":       {func(h *testHost) { h.write(storedPath("site.pem"), string(h.ca.RootPEM), 0o644) }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newTestHost(t)
			all := h.allItems()
			must.OK(t, h.renew(all...))
			tc.mutate(h)
			items := carryOverAllExcept(h.allItems(), "verifier")
			damaged, err := h.installer.DamagedCertificates(t.Context(), items)
			must.OK(t, err)
			var names []string
			for _, s := range damaged {
				t.Log(s.Err)
				names = append(names, s.Certificate)
			}
			if diff := cmp.Diff(tc.want, names); diff != "" {
				t.Fatalf("damaged certificates: %s", diff)
			}
			before, etc := h.installedSerial("verifier"), h.snapshot("etc")
			if err := h.renew(items...); errors.Is(err, ErrCannotCarryOver) != (tc.want != nil) {
				t.Fatalf("got %v", err)
			}
			if tc.want != nil {
				if h.installedSerial("verifier") != before || cmp.Diff(etc, h.snapshot("etc")) != "" {
					t.Error("something changed")
				}
				for i := range items {
					if slices.Contains(tc.want, items[i].Name) {
						items[i] = h.item(items[i].Name, items[i].Profile)
					}
				}
				must.OK(t, h.renew(items...))
			}
			if mode, uid := h.modeAndOwner(storedPath("registrar.key")); mode != 0o600 || uid != serviceUID {
				t.Errorf("key: %o of %d", mode, uid)
			}
			if h.installedSerial("verifier") == before {
				t.Error("not renewed")
			}
		})
	}
}
