// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"
)

// BenchmarkRenewal measures the challenge and login of a host whose AK is pinned and that has a login
// key. It includes the host's work, but not OpenBao's. To see only the plugin in a profile, pass
// -focus 'backend..HandleRequest' to pprof.
func BenchmarkRenewal(b *testing.B) {
	f := newTxFleetFixture(b)
	tpm := f.newRoot().sharedTPM()
	f.mustLogin(tpm, loginAs(methodAllowList))
	b.ReportAllocs()
	for b.Loop() {
		f.mustLogin(tpm, loginAs(methodAllowList))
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
