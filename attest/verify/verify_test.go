// SPDX-License-Identifier: Apache-2.0

package verify_test

import (
	"errors"
	"sync"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
)

const audience = "https://spire.funlab.casa:8200||auth/tpm"

var selection = attest.Selection{Bank: "sha256", PCRs: []int{0, 2, 4, 7}}

// wantRule fails the test unless err is a refusal with the rule want. If want is empty, err must be
// nil.
func wantRule(t testing.TB, err error, want attest.Rule) {
	t.Helper()
	var r *attest.Refusal
	switch {
	case want == "" && err != nil:
		t.Fatalf("refused: %v", err)
	case want == "":
	case !errors.As(err, &r):
		t.Fatalf("got %v, want a refusal %s", err, want)
	case r.Rule != want:
		t.Fatalf("got rule %s (%s), want %s", r.Rule, r.Detail, want)
	}
}

// fixture holds a vendor and two TPMs that it has certified. All tests share them, because
// generating RSA keys is slow.
type fixture struct {
	vendor        *provertest.Vendor
	tpm, otherTPM *provertest.FakeTPM
}

var sharedFixture = struct {
	once sync.Once
	fixture
}{}

func newFixture(t testing.TB) fixture {
	t.Helper()
	sharedFixture.once.Do(func() {
		sharedFixture.vendor = provertest.NewVendor(t)
		sharedFixture.tpm = provertest.NewFakeTPM(t, sharedFixture.vendor)
		sharedFixture.otherTPM = provertest.NewFakeTPM(t, sharedFixture.vendor)
	})
	// Copy the TPMs, because tests may replace their keys.
	tpm := *sharedFixture.tpm
	otherTPM := *sharedFixture.otherTPM
	return fixture{vendor: sharedFixture.vendor, tpm: &tpm, otherTPM: &otherTPM}
}

func mustParseRoots(t testing.TB, pem string) *verify.Roots {
	t.Helper()
	r, err := verify.ParseRoots(hardwareBundle([]byte(pem)), nil)
	must.OK(t, err)
	return r
}

// hardwareBundle returns a ParseRoots argument that assigns the roots in pem to the class hardware.
func hardwareBundle(pem []byte) map[attest.EKClass][]byte {
	return map[attest.EKClass][]byte{attest.ClassHardware: pem}
}
