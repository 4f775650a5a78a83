// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// A user is a process on the host "web". All users share one TPM, and differ only in their login keys.
type user struct {
	f          *fleetFixture
	tpm        *attacker.TPM
	key        ed25519.PrivateKey // nil for an older omen-agent, or for an intruder who offers no key
	isVolatile bool
}

// newRoot enrols the host "web", and returns a user with a key that OpenBao has not seen.
func (f *fleetFixture) newRoot() user {
	f.t.Helper()
	tpm := f.newTPM()
	f.enrol("web", tpm)
	return user{f: f, tpm: tpm}.withNewKey()
}

func (u user) withNewKey() user {
	u.key = ed25519.NewKeyFromSeed([]byte(rand.Text() + rand.Text())[:ed25519.SeedSize])
	return u
}

func (u user) withoutKey() user { return user{f: u.f, tpm: u.tpm} }

func (u user) volatile() user {
	u.isVolatile = true
	return u
}

func (u user) sharedTPM() *attacker.TPM {
	u.tpm.LoginKey = u.key
	u.tpm.LoginKeyVolatile = u.isVolatile
	return u.tpm
}

func (u user) wantAdmitted() {
	u.f.t.Helper()
	u.f.mustLogin(u.sharedTPM(), loginAs(methodAllowList))
	u.f.wantCacheCoherent()
}

func (u user) wantRefused() {
	u.f.t.Helper()
	u.f.wantLoginRejected(u.sharedTPM(), loginAs(methodAllowList), attest.RuleLoginKey)
}

// wantOnlyUser checks that OpenBao admits u, and then refuses every other user of the TPM.
func (u user) wantOnlyUser() {
	u.f.t.Helper()
	u.wantAdmitted()
	u.withoutKey().wantRefused()
	u.withNewKey().wantRefused()
	u.withNewKey().volatile().wantRefused()
}

func (f *fleetFixture) loginKeyStatus() (status *loginkey.Status) {
	f.t.Helper()
	must.OK(f.t, json.Unmarshal(must.Get(json.Marshal(f.read("host/web")["login_key"]))(f.t), &status))
	return status
}

func TestFirstLoginRecordsLoginKey(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		root := f.newRoot()
		root.withoutKey().wantAdmitted()
		root.wantOnlyUser()

		// "omen apply --prune" of an earlier release turns off whatever public_key shows.
		if got := f.loginKeyStatus(); got.Public != "" || got.DefaultKey != loginkey.PublicOf(root.key) || !got.FromLogin || got.OneBoot {
			t.Errorf("got %+v", got)
		}
		root.wantAdmitted() // the first login after a refusal is stored
		before := f.snapshot()
		root.wantAdmitted()
		root.volatile().wantAdmitted()
		f.wantStorageUnchanged(before)
	})
}

func TestEnrolmentRecordsLoginKey(t *testing.T) {
	for name, enrol := range map[string]func(*fleetFixture, *attacker.TPM) attacker.Login{
		"approval": func(f *fleetFixture, tpm *attacker.TPM) attacker.Login {
			f.write("approval/web", map[string]any{"code": string(attest.TPMID(tpmIDOf(f.t, tpm)).Code()), "roles": "pending"})
			return loginAs(methodPending)
		},
		"ticket": func(f *fleetFixture, _ *attacker.TPM) attacker.Login {
			login := loginAs(methodTicket)
			login.Ticket = f.issueAnyTPMTicket("web")
			return login
		},
		"EK certificate": func(f *fleetFixture, tpm *attacker.TPM) attacker.Login {
			sum, _ := f.certificateHashes(tpm.EKCertificate)
			f.write("host/web", map[string]any{"ek_certificate_sha256": sum, "roles": "allow-list"})
			return loginAs(methodAllowList)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTxFleetFixture(t)
			root := user{f: f, tpm: f.newTPM()}.withNewKey()
			login := enrol(f, root.tpm)
			f.mustLogin(root.sharedTPM(), login)
			f.wantLoginRejected(root.withoutKey().sharedTPM(), login, attest.RuleLoginKey)
		})
	}
}

func TestOnlyAcceptedAndSignedOfferIsRecorded(t *testing.T) {
	f := newTxFleetFixture(t)
	root := f.newRoot()
	other := string(loginkey.PublicOf(root.withNewKey().key))
	for name, tc := range map[string]struct {
		change func(*attest.LoginRequest)
		want   attest.Rule
	}{
		"another key":     {func(m *attest.LoginRequest) { m.LoginKey = other }, attest.RuleLoginKey},
		"no prefix":       {func(m *attest.LoginRequest) { m.LoginKey = strings.TrimPrefix(m.LoginKey, "ed25519-") }, attest.RuleLoginKey},
		"no signature":    {func(m *attest.LoginRequest) { m.LoginKeySignature = nil }, attest.RuleSyntax},
		"long key":        {func(m *attest.LoginRequest) { m.LoginKey += m.LoginKey }, attest.RuleSize},
		"flag but no key": {func(m *attest.LoginRequest) { m.LoginKey = "" }, attest.RuleSyntax},
	} {
		login := loginAs(methodAllowList)
		login.Message = tc.change
		f.wantLoginRejected(root.volatile().sharedTPM(), login, tc.want)
		if got := f.loginKeyStatus(); got != nil {
			t.Errorf("%s: recorded %+v", name, got)
		}
	}
	f.write("role/allow-list", map[string]any{"require_resident": true})
	f.wantLoginRejected(root.sharedTPM(), loginAs(methodAllowList), attest.RuleKey)
	if got := f.loginKeyStatus(); got != nil {
		t.Errorf("a refused login has recorded %+v", got)
	}
}

func TestOnlyOneOfConcurrentFirstLoginsIsAdmitted(t *testing.T) {
	f := newTxFleetFixture(t)
	root := f.newRoot()
	root.withoutKey().wantAdmitted()
	var bodies []map[string]any
	for range 8 {
		_, body := f.prepareLogin(root.withNewKey().sharedTPM(), loginAs(methodAllowList))
		bodies = append(bodies, body)
	}
	if accepted := f.loginConcurrently(bodies); accepted != 1 {
		t.Errorf("%d keys got a token", accepted)
	}
}

func TestVolatileLoginKeyEndsOnlyWithHigherResetCount(t *testing.T) {
	f := newTxFleetFixture(t)
	root := f.newRoot().volatile()
	root.wantOnlyUser()
	if !f.loginKeyStatus().OneBoot {
		t.Error("the key is not marked")
	}

	root.tpm.Counters.Restart++ // hibernation
	root.withNewKey().wantRefused()
	root.tpm.Counters.Reset-- // TPM2_Clear, for which accept-reset is the repair
	f.wantLoginRejected(root.withNewKey().sharedTPM(), loginAs(methodAllowList), attest.RuleClone)

	root.tpm.Counters.Reset += 2
	root = root.withNewKey()
	root.wantOnlyUser()

	root.tpm.Reset()
	root.withoutKey().wantAdmitted()
	if got := f.loginKeyStatus(); got != nil {
		t.Errorf("the host of an older omen-agent has the key %+v", got)
	}
}

func TestVolatileLoginKeyLastsOnceItHasSurvivedReboot(t *testing.T) {
	f := newTxFleetFixture(t)
	root := f.newRoot().volatile()
	root.wantAdmitted()
	root.tpm.Reset()
	root.wantAdmitted()
	root.tpm.Reset()
	root.withNewKey().wantRefused()
	root.wantOnlyUser()
}

func TestLoginKeyOnDiskOutlivesRebootAndReset(t *testing.T) {
	f := newTxFleetFixture(t)
	root := f.newRoot()
	root.wantAdmitted()
	root.tpm.Reset()
	root.withNewKey().wantRefused()
	f.write("host/web/accept-reset", nil)
	root.withNewKey().wantRefused()
	root.wantOnlyUser()
}

// After a TPM was cleared, its reset count would take as many reboots to rise again as the machine has ever had.
func TestAcceptResetEndsVolatileLoginKey(t *testing.T) {
	f := newTxFleetFixture(t)
	root := f.newRoot().volatile()
	root.wantAdmitted()
	root.tpm.Counters.Reset = 1
	f.write("host/web/accept-reset", nil)
	root.withNewKey().wantOnlyUser()
}

func TestDefaultLoginKeyEndsOnlyWithItsTPM(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		root := f.newRoot()
		root.wantAdmitted()
		otherEK := f.withOtherEK(root.tpm)
		first, second := tpmIDOf(t, root.tpm), tpmIDOf(t, otherEK)
		f.write("host/web", map[string]any{"tpm_ids": []string{first, second}, "roles": "allow-list,pending"})
		f.write("host/web", map[string]any{"tpm_ids": []string{second, first}})
		f.write("host/web/rename", map[string]any{"to": "shop"})
		f.write("host/shop/rename", map[string]any{"to": "web"})
		root.tpm = otherEK
		root.withNewKey().wantRefused()

		successor := user{f: f, tpm: f.newTPM()}.withNewKey()
		f.write("host/web/replace", map[string]any{"tpm_ids": tpmIDOf(t, successor.tpm)})
		successor.wantOnlyUser()
	})
}

func TestLoginKeyStaysOffUntilDefaultIsRestored(t *testing.T) {
	f := newTxFleetFixture(t)
	f.mustRequest(logical.DeleteOperation, "host/web/login-key", nil)
	root := f.newRoot()
	root.wantAdmitted()
	root.withNewKey().wantAdmitted()
	root.tpm = f.newTPM()
	f.write("host/web/replace", map[string]any{"tpm_ids": tpmIDOf(t, root.tpm)})
	root.wantAdmitted()
	if !f.loginKeyStatus().IsOff() || f.read("host/web/login-key")["turned_off"] != true {
		t.Errorf("got %+v", f.loginKeyStatus())
	}

	f.write("host/web/login-key/default", nil)
	root.wantOnlyUser()
	f.write("host/web/login-key/default", nil)
	root.withNewKey().wantRefused()
}

func TestOperatorShutsOutIntruderWhoHasLoggedInFirst(t *testing.T) {
	f := newTxFleetFixture(t)
	root := f.newRoot().volatile()
	intruder := root.withoutKey().withNewKey()
	intruder.wantAdmitted()
	root.wantRefused()

	confirm := func() {
		f.write("host/web/login-key/default", map[string]any{"public_key": string(loginkey.PublicOf(root.key)), "reset_count": root.tpm.Counters.Reset})
	}
	confirm()
	intruder.wantRefused()
	root.wantOnlyUser()
	if got := f.loginKeyStatus(); got.Public != "" || got.FromLogin || !got.OneBoot {
		t.Errorf("got %+v", got)
	}

	root.tpm.Reset()
	root.wantAdmitted()
	confirm() // must not shorten the life of a key that has survived a reboot
	root.tpm.Reset()
	intruder.wantRefused()
}

func TestOperatorsKeyOfDisklessHostCanBecomeDefaultKey(t *testing.T) {
	f := newTxFleetFixture(t)
	root := f.newRoot().volatile()
	root.key = f.requireLoginKey("web")
	root.wantAdmitted()
	f.write("host/web/login-key/default", map[string]any{"public_key": string(loginkey.PublicOf(root.key)), "reset_count": root.tpm.Counters.Reset})
	root.tpm.Reset()
	root.withNewKey().wantOnlyUser()
}

func TestDefaultLoginKeyRejectsBadFields(t *testing.T) {
	f := newTxFleetFixture(t)
	key := string(loginkey.PublicOf(f.newRoot().key))
	for _, fields := range []map[string]any{
		{"public_key": ""}, {"reset_count": 1}, {"public_key": key, "reset_count": -1}, {"public_key": key, "reset_count": 1 << 32},
	} {
		f.wantUserError(logical.UpdateOperation, "host/web/login-key/default", fields)
	}
}
