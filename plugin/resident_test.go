// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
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
	claimedLogin, residentLogin, mixedLogin := loginAs(methodAllowList), loginAs(methodAllowList), loginAs(methodAllowList)
	claimedLogin.Keys = [][]byte{key.SPKI}
	residentLogin.Resident = []*attacker.Key{key}
	other, err := attacker.NewKey(nil)
	must.OK(t, err)
	mixedLogin.Keys = [][]byte{other.SPKI}
	mixedLogin.Resident = []*attacker.Key{key}

	f.mustLogin(tpm, loginAs(methodAllowList))
	f.mustLogin(tpm, claimedLogin)
	f.write("role/"+string(methodAllowList), map[string]any{"require_resident": true})
	f.mustLogin(tpm, residentLogin)
	for _, l := range []attacker.Login{loginAs(methodAllowList), claimedLogin, mixedLogin} {
		f.wantLoginRejected(tpm, l, attest.RuleKey)
	}
}
