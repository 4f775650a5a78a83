// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"crypto/x509"
	"fmt"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/fleettest"
)

// wantRotationComplete checks that each of Omen's mounts has a single key, and only CAs whose names end in the
// given generation number. It also checks that "omen init" has nothing to do.
func wantRotationComplete(t *testing.T, f *fleettest.Fleet, generation int) {
	t.Helper()
	bao := connect(t)
	for mount, want := range map[string][]string{
		"pki_root": {"Omen Root CA"}, fleettest.PKIPath: {"Omen Intermediate CA", "Omen Root CA"},
	} {
		var names []string
		for _, ca := range bao.CAs(mount) {
			cert := ca.Certificate()
			names = append(names, cert.Subject.CommonName)
			wantDefault := cert.Subject.CommonName == want[0]+fmt.Sprint(" ", generation)
			if ca.Default != wantDefault || time.Until(cert.NotAfter) < 1800*24*time.Hour {
				t.Errorf("%s: %s expires at %s; default: %t", mount, cert.Subject, cert.NotAfter, ca.Default)
			}
		}
		for i := range want {
			want[i] += fmt.Sprint(" ", generation)
		}
		keys := len(f.List(mount + "/keys"))
		slices.Sort(names)
		if !slices.Equal(names, want) || keys != 1 {
			t.Errorf("%s has %d keys and the CAs %q", mount, keys, names)
		}
	}
	if keys := f.List(fleettest.ClientsPKIPath + "/keys"); len(keys) != generation {
		t.Errorf("the site's mount has the keys %q, want all %d", keys, generation)
	}
	if chain := bao.Chain(fleettest.PKIPath, "default"); len(slices.CompactFunc(chain, (*x509.Certificate).Equal)) != 2 || len(rootFingerprints(t)) != 2 {
		t.Errorf("the chain has %d certificates, and the fleet the roots %q", len(chain), rootFingerprints(t))
	}
	if plan := runOmenLogged(t, "init --commands"); plan.stdout != "" {
		t.Errorf("omen init has pending changes:\n%s", plan.stdout)
	}
}

// TestReplaceCA rotates the CAs with a token that has only the printed policy omen-operator, and
// adds name constraints to the new root.
func TestReplaceCA(t *testing.T) {
	t.Parallel()
	f := newInitializedFleet(t, "")
	web := f.Enrol("web", "nginx", "web.example.test")
	db := f.Enrol("db", "nginx", "db.other.test")
	f.Enrol("later", "nginx", "later.example.test")
	web.Renew(fleettest.PKIPath, "web.nginx", "web.example.test")
	db.Login()
	old := rootFingerprints(t)
	reportRoots(f, "web", old, nil)
	restore := useOperatorToken(t, f)

	runOmenLogged(t, "ca replace --domain example.test -y").expect(1, "pki_int/roles/db.nginx signs db.other.test, but the new root is valid for only example.test, localhost")
	runOmenLogged(t, "ca replace --without nobody -y").expect(1, "there is no host nobody")
	runOmenLogged(t, "ca replace --domain example.test --domain other.test -y").expect(10, `create the root CA "Omen Root CA 2" in pki_root, valid for only example.test, other.test, localhost`,
		"0 of 2 hosts", `db +last seen \S+ ago +its omen-agent reports no roots\. Upgrade omen-agent`, `web .* "omen-agent renew"`)
	runOmenLogged(t, "ca replace --domain example.test").expect(1, `"Omen Root CA 2" already exists and is valid for only example.test, other.test, localhost`)
	runOmenLogged(t, "ca").expect(0, "Omen Root CA 2 .* new root of an unfinished rotation", "Omen Intermediate CA 2 .* will issue")
	oldAndNew := rootFingerprints(t)
	reportRoots(f, "web", oldAndNew[:3], nil) // all roots except the new root for Keylime's clients
	runOmenLogged(t, "ca replace --without db").expect(10, "0 of 1 hosts")
	reportRoots(f, "web", oldAndNew, old[:1])
	runOmenLogged(t, "ca replace --without db").expect(10, "0 of 1 hosts")
	reportRoots(f, "web", oldAndNew, nil)
	waiting := runOmenLogged(t, "ca replace")
	waiting.expect(10, "1 of 2 hosts", "add --without HOST")

	switched := runOmenLogged(t, "ca replace --without db -y")
	switched.expect(10, `(?s)start issuing certificates from "pki_keylime_clients root 2".*start issuing certificates from "Omen Intermediate CA 2".*the default issuer of pki_root`,
		"still valid: 1", "is for web.example.test")
	web.Renew(fleettest.PKIPath, "web.nginx", "web.example.test")
	switched.revokeNamedCertificate()
	runOmenLogged(t, "ca replace -y").expect(10, "1 of 2 hosts")
	runOmenLogged(t, "ca replace --without db -y").expect(0, `"Omen Root CA" in pki_root, "Omen Intermediate CA" in pki_int`, "must join again. Skipped hosts: db", "The CAs are replaced")
	runOmenLogged(t, "ca").expect(0, "web still trusts an earlier root "+old[0])
	runOmenLogged(t, "audit").expect(0, "the policy omen-operator can cross-sign a new root CA")
	restore()
	wantRotationComplete(t, f, 2)
}
