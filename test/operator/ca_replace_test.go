// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"crypto/x509"
	"fmt"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/fleettest"
)

// isReplaced wants the CAs of one generation alone, one key in each mount, and nothing to do for omen init.
func isReplaced(t *testing.T, f *fleettest.Fleet, generation int) {
	t.Helper()
	bao := openbao.Connect(t.Context())
	for mount, want := range map[string][]string{
		"pki_root": {"Omen Root CA"}, fleettest.PKI: {"Omen Intermediate CA", "Omen Root CA"}, fleettest.Clients: {fleettest.Clients + " root"},
	} {
		var names []string
		for _, ca := range bao.CAs(mount) {
			c := ca.Certificate()
			if names = append(names, c.Subject.CommonName); ca.Default != (c.Subject.CommonName == want[0]+fmt.Sprint(" ", generation)) || time.Until(c.NotAfter) < 1800*24*time.Hour {
				t.Errorf("%s: %s ends %s; default: %t", mount, c.Subject, c.NotAfter, ca.Default)
			}
		}
		for i := range want {
			want[i] += fmt.Sprint(" ", generation)
		}
		keys := len(f.List(mount + "/keys"))
		if slices.Sort(names); !slices.Equal(names, want) || keys != 1 {
			t.Errorf("%s has %d keys and the CAs %q", mount, keys, names)
		}
	}
	if chain := bao.Chain(fleettest.PKI, "default"); len(slices.CompactFunc(chain, (*x509.Certificate).Equal)) != 2 || len(roots(t)) != 2 {
		t.Errorf("the chain has %d certificates, and the fleet the roots %q", len(chain), roots(t))
	}
	if left := typed(t, "init --commands"); left.out != "" {
		t.Errorf("omen init has to do:\n%s", left.out)
	}
}

// An operator with the printed policy replaces the CAs, and limits the new root.
func TestReplaceCA(t *testing.T) {
	f := initialized(t, "")
	web, db := f.Enrol("web", "nginx", "web.example.test"), f.Enrol("db", "nginx", "db.other.test")
	f.Enrol("later", "nginx", "later.example.test")
	web.Renew(fleettest.PKI, "web.nginx", "web.example.test")
	db.LogIn()
	old := roots(t)
	tells(f, "web", old, nil)
	restore := asOperator(t, f)

	typed(t, "ca replace --domain example.test -y").ends(1, "pki_int/roles/db.nginx signs db.other.test, but the new root is for only example.test, localhost")
	typed(t, "ca replace --without nobody -y").ends(1, "there is no host nobody")
	typed(t, "ca replace --domain example.test --domain other.test -y").ends(10, `create the root "Omen Root CA 2" in pki_root, for only example.test, other.test, localhost`,
		"0 of 2 hosts", `db +seen \S+ ago +its omen-agent reports no roots: upgrade it`, "web .* omen-agent renew")
	typed(t, "ca replace --domain example.test").ends(1, `"Omen Root CA 2" exists already and is for only example.test, other.test, localhost`)
	typed(t, "ca").ends(0, "Omen Root CA 2 .* the successor", "Omen Intermediate CA 2 .* will issue")
	both := roots(t)
	tells(f, "web", both[:3], nil) // but for the new root of Keylime's clients
	typed(t, "ca replace --without db").ends(10, "0 of 1 hosts")
	tells(f, "web", both, old[:1])
	typed(t, "ca replace --without db").ends(10, "0 of 1 hosts")
	tells(f, "web", both, nil)
	waiting := typed(t, "ca replace")
	waiting.ends(10, "1 of 2 hosts")

	switched := waiting.follow("omen ca replace --without", "HOST", "db")
	switched.ends(10, `(?s)issue from "pki_keylime_clients root 2".*issue from "Omen Intermediate CA 2".*the default of pki_root`, "in force: 1", "is for web.example.test")
	web.Renew(fleettest.PKI, "web.nginx", "web.example.test")
	switched.follow("bao write").ends(0)
	typed(t, "ca replace -y").ends(10, "1 of 2 hosts")
	typed(t, "ca replace --without db -y").ends(0, `"Omen Root CA" in pki_root, "Omen Intermediate CA" in pki_int`, "has to join again. Not waited for: db", "The CAs are replaced")
	typed(t, "ca").ends(0, "web still trusts an earlier root "+old[0])
	typed(t, "audit").ends(0, "the policy omen-operator can name a successor")
	restore()
	isReplaced(t, f, 2)
}
