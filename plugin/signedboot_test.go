// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/bootlogs"
	"funlab.casa/omen/internal/testutil/must"
)

const signedBootPath = "host/spire/signed-boot"

// bootGuest reboots the host spire into one of the boots of package bootlogs.
func (f *bootFixture) bootGuest(name string) {
	f.t.Helper()
	f.reboot()
	must.OK(f.t, f.spireTPM.Boot(bootlogs.Read(f.t, name)))
}

func (m *testMount) signedBootID(host, role string) string {
	m.t.Helper()
	return must.Get(load[verdictRecord](m.t.Context(), m.storage, verdictPrefix+host+"/"+role))(m.t).Signed.ID()
}

// newGuestFixture returns a fixture whose role has the settings of "omen init".
func newGuestFixture(t *testing.T) *bootFixture {
	t.Helper()
	f := newBootFixture(t, map[string]any{"baselines": "", "pcrs": "0,1,2,3,4,5,6,7", "secure_boot": "monitor"})
	f.bootGuest(bootlogs.First)
	f.mustLogin(bootMonitored, true)
	return f
}

func newSignedBootFixture(t *testing.T) *bootFixture {
	t.Helper()
	f := newGuestFixture(t)
	f.write(signedBootPath, nil)
	f.mustLogin(bootMonitored, true)
	f.write(signedBootPath, map[string]any{"accept": f.signedBootID("spire", "boot")})
	f.mustLogin(bootAccepted, true)
	return f
}

func TestSignedBootAppliesUnderEveryRole(t *testing.T) {
	f := newSignedBootFixture(t)
	f.mustLogin(bootAccepted, false)
	f.setRole("other", map[string]any{"baselines": "", "pcrs": "0"})
	_, _, err := f.tryLogin(f.spireTPM, "other")
	must.OK(t, err)
	f.bootGuest("rescue-shell")
	_, _, err = f.tryLogin(f.spireTPM, "other")
	wantRefusal(t, err, attest.RuleBootPolicy)
	// OpenBao logs the same detail.
	if refusal := fmt.Sprint(f.mustRequest(logical.ReadOperation, "host/spire", nil).Data["last_refusal"]); !strings.Contains(refusal, "boot-options") || strings.Contains(refusal, "bash") {
		t.Errorf("the refusal must name the check, but no option: %s", refusal)
	}
}

func TestSignedBootRejectsEarlierChallenge(t *testing.T) {
	f := newGuestFixture(t)
	challenge := must.Get(f.challenge(*must.Get(f.spireTPM.Request("boot"))(t)))(t)
	f.write(signedBootPath, nil)
	_, err := f.login(*must.Get(f.spireTPM.Answer(&challenge, attacker.Login{Role: "boot", Audience: testAudience}))(t))
	wantRefusal(t, err, attest.RuleState)
}

func TestSignedBootVerifiesValuesOutsideRole(t *testing.T) {
	f := newSignedBootFixture(t)
	f.bootGuest("rescue-shell")
	good := f.spireTPM.Clone()
	must.OK(t, good.Boot(bootlogs.Read(t, bootlogs.First)))
	f.spireTPM.RawLog = good.RawLog
	f.wantLoginRejected(attest.RuleEventLog)
	f.wantLoginRejected(attest.RulePCRDigest, func(l *attacker.Login) {
		if l.Measured {
			l.Message = func(m *attest.LoginRequest) { m.PCRs[8] = good.PCR(0x000b, 8) }
		}
	})
}

func TestOnlyCurrentSignedBootCanBeAccepted(t *testing.T) {
	f := newSignedBootFixture(t)
	f.bootGuest("rescue-shell")
	f.wantLoginRejected(attest.RuleBootPolicy)
	refusedID := f.signedBootID("spire", "boot")
	f.bootGuest(bootlogs.First)
	f.mustLogin(bootAccepted, true)
	f.wantUserError(logical.UpdateOperation, signedBootPath, map[string]any{"accept": refusedID})
	f.bootGuest("secure-boot-off")
	f.wantLoginRejected(attest.RuleBootPolicy)
	f.wantUserError(logical.UpdateOperation, signedBootPath, map[string]any{"accept": f.signedBootID("spire", "boot")})
	f.wantUserError(logical.UpdateOperation, signedBootPath, map[string]any{"options": "*"})
	f.wantUserError(logical.UpdateOperation, "host/nobody/signed-boot", nil)
}

func TestPinSurvivesAdditionalPCRs(t *testing.T) {
	f := newGuestFixture(t)
	f.write("host/spire", map[string]any{"pcr_digests": f.readVerdict("spire", "boot").State.PCRDigest})
	f.write(signedBootPath, nil)
	f.mustLogin(bootAccepted, true)
	setPCRs := func(pcrs, warning string) {
		t.Helper()
		if got := f.mustRequest(logical.UpdateOperation, "role/boot", map[string]any{"pcrs": pcrs}).Warnings; !strings.Contains(fmt.Sprint(got), warning) {
			t.Errorf("got %q, want %q", got, warning)
		}
	}
	setPCRs("0,1,2,3,4,5,6,7,8", "do not cover the added PCRs: spire")
	setPCRs("0,1,2,3,4,5,6,7,8,9", "do not cover the added PCRs: spire")
	f.mustLogin(bootAccepted, true)
	f.mustLogin(bootAccepted, false)
	f.bootGuest("new-kernel")
	f.wantLoginRejected(attest.RuleBootPolicy)
	setPCRs("4,7", "will be refused")
}

// rewriteRecord changes a stored record, to make it look as an earlier release has written it.
func rewriteRecord[R any](f *bootFixture, key string, change func(*R)) {
	f.t.Helper()
	record := must.Get(load[R](f.t.Context(), f.storage, key))(f.t)
	change(record)
	must.OK(f.t, save(f.t.Context(), f.storage, key, record))
	f.backend.cache.invalidate(key)
}

func (f *bootFixture) enforceWithBaseline(check bootpolicy.Check) {
	f.t.Helper()
	f.write("baseline/fleet/promote", map[string]any{"host": "spire", "role": "boot", "state_id": f.readVerdict("spire", "boot").StateID})
	f.write("role/boot", map[string]any{"baselines": "fleet", bootCheckFields[check]: "enforce"})
	f.mustLogin(bootAccepted, true)
}

func (f *bootFixture) wantExemptions(want string) {
	f.t.Helper()
	if got := f.mustRequest(logical.ReadOperation, "host/spire", nil).Data["boot_exemptions"].([]string); strings.Join(got, ",") != want {
		f.t.Errorf("got the exemptions %q, want %q", got, want)
	}
}

func TestChainRulesExemptOnlyHostsFromEarlierReleases(t *testing.T) {
	for check, boot := range map[bootpolicy.Check]string{
		bootpolicy.SecureBoot: "shim-validation-off", bootpolicy.SecureBootKeys: "new-signer", bootpolicy.BootComponents: "secure-boot-off",
	} {
		t.Run(string(check), func(t *testing.T) {
			f := newGuestFixture(t)
			f.enforceWithBaseline(check)
			f.bootGuest(boot)
			f.wantLoginRejected(attest.RuleBootPolicy)

			rewriteRecord(f, pinPrefix+tpmIDOf(t, f.spireTPM), func(p *pinRecord) { p.Accepted["boot"] = acceptedVerdict{Boot: bootAccepted} })
			f.mustLogin(bootAccepted, true)
			f.wantExemptions(string(check))
			f.bootGuest(boot)
			must.OK(t, f.spireTPM.Extend(0x000b, 5, make([]byte, 32)))
			f.mustLogin(bootAccepted, true)

			f.bootGuest(bootlogs.First)
			f.mustLogin(bootAccepted, true)
			f.wantExemptions("")
			f.bootGuest(boot)
			f.wantLoginRejected(attest.RuleBootPolicy)
		})
	}
}

func TestBaselineWithoutSignersOnlyReportsNewSigner(t *testing.T) {
	f := newGuestFixture(t)
	f.enforceWithBaseline(bootpolicy.SecureBootKeys)
	rewriteRecord(f, baselinePrefix+"fleet", func(b *baseline) { b.Entries[0].State.Signers = nil })
	f.mustLogin(bootAccepted, true)
	f.wantExemptions("")
	f.bootGuest("new-signer")
	f.mustLogin(bootAccepted, true)
	f.wantExemptions(string(bootpolicy.SecureBootKeys))

	// The old entry excuses no other failure, and nothing once it has signers.
	f.bootGuest("shim-validation-off")
	f.wantLoginRejected(attest.RuleBootPolicy)
	rewriteRecord(f, baselinePrefix+"fleet", func(b *baseline) { b.Entries[0].State.Signers = map[string]string{"other": ""} })
	f.bootGuest("new-signer")
	f.wantLoginRejected(attest.RuleBootPolicy)
}

func TestOldSignedBootRecordLocksNoHostOut(t *testing.T) {
	f := newGuestFixture(t)
	for name, old := range bootlogs.OldRecords(t) {
		wantOutdated := func(want bool) {
			t.Helper()
			roles := f.mustRequest(logical.ReadOperation, "verdict/spire", nil).Data["roles"].(map[string]any)
			if got := roles["boot"].(map[string]any)["signed_boot_outdated"]; got != want {
				t.Errorf("%s: signed_boot_outdated is %v", name, got)
			}
		}
		rewriteRecord(f, hostPrefix+"spire", func(h *host) {
			h.SignedBoot = nil
			must.OK(t, json.Unmarshal(old.Policy, &h.SignedBoot))
		})
		f.bootGuest(name)
		f.mustLogin(bootAccepted, true)
		rewriteRecord(f, verdictPrefix+"spire/boot", func(r *verdictRecord) {
			r.Signed = nil
			must.OK(t, json.Unmarshal(old.Facts, &r.Signed))
		})
		wantOutdated(name != bootlogs.First)

		f.write(signedBootPath, map[string]any{"options": "nosmt"})
		f.mustLogin(bootAccepted, true)
		wantOutdated(name != bootlogs.First)
		f.write(signedBootPath, map[string]any{"accept": f.signedBootID("spire", "boot")})
		f.mustLogin(bootAccepted, true)
		wantOutdated(false)
	}
}
