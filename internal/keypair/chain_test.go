// SPDX-License-Identifier: Apache-2.0

package keypair

import (
	"bytes"
	"crypto/x509"
	"slices"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

func TestOnlySigningCAsAreTrusted(t *testing.T) {
	ca := testca.New(t, "CA")
	namesake := testca.New(t, "CA")
	chain, key := ca.Issue(t, testca.LeafOptions{Name: "web.test", Usages: testca.ServerUsage()})
	// A root in the chain itself must not count.
	pair := must.Get(Parse(slices.Concat(chain, ca.RootPEM), key))(t)
	verifier := ChainVerifier{}
	for _, trusted := range []*testca.CA{ca, namesake} {
		pool := must.Get(ParseCertificates(trusted.Bundle()))(t)
		err := verifier.Verify(pair, pool, x509.ExtKeyUsageServerAuth, time.Now())
		issuers := IssuersOf(pair.Leaf(), pool)
		if want := trusted == ca; (err == nil) != want || (len(issuers) > 0) != want {
			t.Errorf("the CA signed: %t: got %v and %d issuers", want, err, len(issuers))
		}
	}
}

func TestBundleOmitsLeavesAndDuplicates(t *testing.T) {
	ca := testca.New(t, "CA")
	chain, _ := ca.Issue(t, testca.LeafOptions{Name: "web.test"})
	certificates := must.Get(ParseCertificates(slices.Concat(ca.RootPEM, chain, ca.Bundle())))(t)
	if got := Bundle(certificates); !bytes.Equal(got, ca.Bundle()) {
		t.Errorf("got:\n%s", got)
	}
}
