// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"crypto/ed25519"
	"encoding/base64"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// requireLoginKey records a new login key for a host.
func (f *fleetFixture) requireLoginKey(host string) ed25519.PrivateKey {
	f.t.Helper()
	_, key, err := ed25519.GenerateKey(nil)
	must.OK(f.t, err)
	f.write("host/"+host+"/login-key", map[string]any{"public_key": string(loginkey.PublicOf(key))})
	return key
}

func (f *fleetFixture) signedLogin(tpm *attacker.TPM, role enrolmentMethod, key ed25519.PrivateKey) map[string]any {
	f.t.Helper()
	_, data := f.prepareLogin(tpm, loginAs(role))
	quote := must.Get(base64.StdEncoding.DecodeString(data["quote"].(string)))(f.t)
	data["login_key_signature"] = base64.StdEncoding.EncodeToString(loginkey.Sign(key, quote))
	return data
}

// wantOnlyKeyAdmitted checks that the TPM is refused without the key, and then logs in with it.
func (f *fleetFixture) wantOnlyKeyAdmitted(tpm *attacker.TPM, role enrolmentMethod, key ed25519.PrivateKey) {
	f.t.Helper()
	f.wantLoginRejected(tpm, loginAs(role), attest.RuleLoginKey)
	if got := f.write(loginPath, f.signedLogin(tpm, role, key)).Auth.Metadata[loginkey.Metadata]; got != loginkey.Required {
		f.t.Errorf("the token's metadata has %q", got)
	}
	f.wantCacheCoherent()
}

func TestLoginKeyIsRequiredUnderEveryRole(t *testing.T) {
	f := newTxFleetFixture(t)
	tpm := f.newTPM()
	f.enrol("web", tpm)
	f.mustLogin(tpm, loginAs(methodAllowList))
	earlierKey := f.requireLoginKey("web")
	key := f.requireLoginKey("web")
	f.write("host/web", map[string]any{"roles": "allow-list,ticket,pending"})
	for _, role := range []enrolmentMethod{methodAllowList, methodTicket, methodPending} {
		f.wantOnlyKeyAdmitted(tpm, role, key)
	}
	before := f.snapshot()
	f.wantOnlyKeyAdmitted(tpm, methodAllowList, key)
	f.wantRequestRejected(f.signedLogin(tpm, methodAllowList, earlierKey), attest.RuleLoginKey)
	f.wantRequestRejected(f.signedLogin(f.newTPM(), methodAllowList, key), attest.RuleHostUnknown)
	replay := f.signedLogin(tpm, methodAllowList, key)
	replay["login_key_signature"] = f.signedLogin(tpm, methodAllowList, key)["login_key_signature"]
	f.wantRequestRejected(replay, attest.RuleLoginKey)
	f.wantStorageUnchanged(before)

	// A quarantined host deletes its secrets only if it learns of the quarantine.
	f.write("host/web/quarantine", nil)
	f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
}

func TestLoginWithoutKeyCannotLockRootOut(t *testing.T) {
	f := newTxFleetFixture(t)
	tpm := f.newTPM()
	f.enrol("web", tpm)
	key := f.requireLoginKey("web")
	f.wantOnlyKeyAdmitted(tpm, methodAllowList, key)
	intruder := *tpm
	intruder.AK = f.newTPM().AK
	intruder.Counters.Reset += 10
	f.wantLoginRejected(&intruder, loginAs(methodAllowList), attest.RuleLoginKey)
	f.wantOnlyKeyAdmitted(tpm, methodAllowList, key)
}

func TestLoginKeyFollowsItsHost(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		key := f.requireLoginKey("web")
		f.write("approval/web", map[string]any{"code": string(attest.TPMID(tpmIDOf(t, tpm)).Code()), "roles": "pending"})
		f.wantOnlyKeyAdmitted(tpm, methodPending, key)

		f.write("host/web/rename", map[string]any{"to": "shop"})
		f.wantOnlyKeyAdmitted(tpm, methodPending, key)

		tpm = f.newTPM()
		f.write("host/shop/replace", map[string]any{"tpm_ids": tpmIDOf(t, tpm)})
		f.wantOnlyKeyAdmitted(tpm, methodPending, key)

		f.mustRequest(logical.DeleteOperation, "host/shop", nil)
		f.requireLoginKey("abandoned")
		f.mustRequest(logical.DeleteOperation, "host/abandoned", nil)
		for _, name := range []string{"abandoned", "shop", "web"} {
			tpm = f.newTPM()
			f.enrol(name, tpm)
			f.mustLogin(tpm, loginAs(methodAllowList))
		}

		f.requireLoginKey("unused")
		f.write("host/web/rename", map[string]any{"to": "unused"})
		f.mustLogin(tpm, loginAs(methodAllowList))
	})
}

func TestRemovedLoginKeyIsReportedAsTurnedOff(t *testing.T) {
	f := newTxFleetFixture(t)
	tpm := f.newTPM()
	f.enrol("web", tpm)
	key := f.requireLoginKey("web")
	f.wantUserError(logical.UpdateOperation, "host/web/login-key", map[string]any{"public_key": ""})
	f.wantOnlyKeyAdmitted(tpm, methodAllowList, key)
	f.mustRequest(logical.DeleteOperation, "host/web/login-key", nil)
	_, data := f.prepareLogin(tpm, loginAs(methodAllowList))
	if got := f.write(loginPath, data).Auth.Metadata[loginkey.Metadata]; got != loginkey.TurnedOff {
		t.Errorf("the token's metadata has %q", got)
	}
}
