// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// A role with require_resident rejects a login with any key that is not proven to be in the TPM. It
// also rejects a login without keys, because that token could get any key signed.
func TestRequireResident(t *testing.T) {
	f := newTxFleetFixture(t)
	tpm := f.newTPM()
	f.enrol("spire", tpm)
	key, err := attacker.NewKey(nil)
	must.OK(t, err)
	claimed, resident, both := loginAs(methodAllowList), loginAs(methodAllowList), loginAs(methodAllowList)
	claimed.Keys = [][]byte{key.SPKI}
	resident.Resident = []*attacker.Key{key}
	other, err := attacker.NewKey(nil)
	must.OK(t, err)
	both.Keys = [][]byte{other.SPKI}
	both.Resident = []*attacker.Key{key}

	f.mustLogin(tpm, loginAs(methodAllowList))
	f.mustLogin(tpm, claimed)
	f.write("role/"+string(methodAllowList), map[string]any{"require_resident": true})
	f.mustLogin(tpm, resident)
	for _, l := range []attacker.Login{loginAs(methodAllowList), claimed, both} {
		f.wantLoginRejected(tpm, l, attest.RuleKey)
	}
}
