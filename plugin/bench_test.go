// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"
)

// BenchmarkRenewal measures the challenge and login of a host whose AK is pinned. It includes the
// fake TPM's signing, but not OpenBao.
func BenchmarkRenewal(b *testing.B) {
	f := newInmemLoginFixture(b)
	f.mustLogin(f.spireTPM, "keylime")
	b.ReportAllocs()
	for b.Loop() {
		f.mustLogin(f.spireTPM, "keylime")
	}
}

// BenchmarkChallenge measures only the challenge request.
func BenchmarkChallenge(b *testing.B) {
	f := newInmemLoginFixture(b)
	f.mustLogin(f.spireTPM, "keylime")
	data := requestData(b, f.spireTPM.Request("keylime"))
	b.ReportAllocs()
	for b.Loop() {
		f.mustRequest(logical.UpdateOperation, challengePath, data)
	}
}
