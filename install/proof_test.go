// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/probe"
)

// TestDoorsThatAreOpen: a service that lets in who has no certificate is not served,
// however right its own is.
func TestDoorsThatAreOpen(t *testing.T) {
	for name, c := range map[string]struct{ profile, flag string }{
		"verifier":  {keylime.Verifier, "-open"},
		"registrar": {keylime.Registrar, "-open"},
		"agent":     {keylime.Agent, "-lax"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHost(t)
			items := []Item{h.item(name, c.profile)}
			h.must(h.renew(items...))
			h.extra[c.profile] = []string{c.flag}
			if err := h.renew(h.item(name, c.profile)); !errors.Is(err, probe.ErrOpen) {
				t.Errorf("got %v", err)
			}
		})
	}
}

// TestRefusedSetIsKept: of a set that was not served, certificates are kept to look
// at, and keys are not; one such set at most.
func TestRefusedSetIsKept(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	h.must(h.renew(h.all()...))
	for _, want := range []string{"refused-000002", "refused-000003"} {
		items := h.all()
		serial := pairOf(t, items[0]).Leaf().SerialNumber
		h.verifierStart(items, "-cert", "/nonexistent")
		if err := h.renew(items...); err == nil {
			t.Fatal("served")
		}
		var kept []string
		for _, name := range h.names("var/lib/omen-agent/keylime") {
			if strings.HasPrefix(name, "refused-") {
				kept = append(kept, name)
			}
		}
		if !slices.Equal(kept, []string{want}) {
			t.Fatalf("kept: %v", kept)
		}
		folder := "var/lib/omen-agent/keylime/" + want
		for path, text := range h.snapshot(folder) {
			if strings.HasSuffix(path, ".key") || strings.Contains(text, "PRIVATE KEY") {
				t.Errorf("a key is kept: %s", path)
			}
		}
		chain, err := keypair.ParseCertificates([]byte(h.read(folder + "/" + items[0].Name + ".crt")))
		if err != nil || len(chain) == 0 || chain[0].SerialNumber.Cmp(serial) != 0 {
			t.Errorf("%s.crt is not the refused one: %v", items[0].Name, err)
		}
	}
	h.must(h.renew(h.all()...))
}

func pairOf(t *testing.T, item Item) *keypair.Pair {
	t.Helper()
	p, err := keypair.Parse(item.Chain, item.Key)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func (h *host) names(folder string) []string {
	h.t.Helper()
	entries, err := os.ReadDir(h.path(folder))
	h.must(err)
	var names []string
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return names
}
