// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/testutil/must"
)

// A Keylime service that accepts clients without a certificate must fail verification, even if it
// serves the right certificate itself.
func TestVerificationDetectsAnonymousAccess(t *testing.T) {
	for name, tc := range map[string]struct{ profile, flag string }{
		"verifier":  {keylime.Verifier, "-open"},
		"registrar": {keylime.Registrar, "-open"},
		"agent":     {keylime.Agent, "-lax"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newTestHost(t)
			items := []Item{h.item(name, tc.profile)}
			must.OK(t, h.renew(items...))
			h.extraArgs[tc.profile] = []string{tc.flag}
			if err := h.renew(h.item(name, tc.profile)); !errors.Is(err, probe.ErrOpen) {
				t.Errorf("got %v", err)
			}
		})
	}
}

// TestRejectedGenerationIsKeptWithoutKeys checks that the certificates of a rolled-back generation
// are kept for inspection, and that its keys are deleted. Only the most recent such generation is
// kept.
func TestRejectedGenerationIsKeptWithoutKeys(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	must.OK(t, h.renew(h.allItems()...))
	for _, want := range []string{"refused-000002", "refused-000003"} {
		items := h.allItems()
		serial := parseKeyPair(t, items[0]).Leaf().SerialNumber
		h.addVerifierArgsOnce(items, "-cert", "/nonexistent")
		if err := h.renew(items...); err == nil {
			t.Fatal("served")
		}
		var rejected []string
		for _, name := range h.listDir("var/lib/omen-agent/keylime") {
			if strings.HasPrefix(name, "refused-") {
				rejected = append(rejected, name)
			}
		}
		if !slices.Equal(rejected, []string{want}) {
			t.Fatalf("kept: %v", rejected)
		}
		dir := "var/lib/omen-agent/keylime/" + want
		for path, content := range h.snapshot(dir) {
			if strings.HasSuffix(path, ".key") || strings.Contains(content, "PRIVATE KEY") {
				t.Errorf("a key is kept: %s", path)
			}
		}
		chain, err := keypair.ParseCertificates([]byte(h.read(dir + "/" + items[0].Name + ".crt")))
		if err != nil || len(chain) == 0 || chain[0].SerialNumber.Cmp(serial) != 0 {
			t.Errorf("%s.crt is not the refused one: %v", items[0].Name, err)
		}
	}
	must.OK(t, h.renew(h.allItems()...))
}

func parseKeyPair(t *testing.T, item Item) *keypair.Pair {
	t.Helper()
	p, err := keypair.Parse(item.Chain, item.Key)
	must.OK(t, err)
	return p
}

func (h *testHost) listDir(dir string) []string {
	h.t.Helper()
	entries, err := os.ReadDir(h.path(dir))
	must.OK(h.t, err)
	var names []string
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return names
}
