// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"
)

// BenchmarkRenewal is challenge and login of a host that is known, without
// OpenBao around it; the software TPM's signature is in it.
func BenchmarkRenewal(b *testing.B) {
	f := newInmemLoginFixture(b)
	f.mustLogin(f.spireTPM, "keylime")
	b.ReportAllocs()
	for b.Loop() {
		f.mustLogin(f.spireTPM, "keylime")
	}
}

// BenchmarkChallenge is the challenge alone.
func BenchmarkChallenge(b *testing.B) {
	f := newInmemLoginFixture(b)
	f.mustLogin(f.spireTPM, "keylime")
	data := requestData(b, f.spireTPM.Request("keylime"))
	b.ReportAllocs()
	for b.Loop() {
		f.mustRequest(logical.UpdateOperation, challengePath, data)
	}
}
