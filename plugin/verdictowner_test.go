// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"encoding/hex"
	"encoding/json"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// newBootedTPM returns a new TPM that has extended the given measurement into PCR 7.
func (f *fleetFixture) newBootedTPM(measurement string) *attacker.TPM {
	f.t.Helper()
	tpm := f.newTPM()
	must.OK(f.t, tpm.Measure(attacker.Event{PCR: 7, Type: attacker.EventSeparator, Data: []byte(measurement)}))
	return tpm
}

func newPromoteRequest(v *verdictResponse, role enrolmentMethod) map[string]any {
	return map[string]any{"host": "spire", "role": string(role), "state_id": v.StateID}
}

// A rejected login with a stolen ticket leaves a verdict under the ticket's host name. That boot
// state must not be attributed to the machine that later enrols under the name.
func TestNewHostDoesNotInheritVerdict(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		thief, tpm := f.newBootedTPM("evil"), f.newBootedTPM("good")
		digest := tpm.Digest(attest.Selection{Bank: "sha256", PCRs: []int{0, 7}})
		f.write("baseline/fleet", map[string]any{"pcr_digests": hex.EncodeToString(digest[:])})
		f.write("role/ticket", map[string]any{"baselines": "fleet", "pcr_values": "enforce"})
		ticket := f.issueAnyTPMTicket("spire")
		rejectThief := func() *verdictResponse {
			f.wantRule(f.tryLogin(thief, loginWithTicket(ticket)), attest.RuleBootPolicy)
			v := f.readVerdict("spire", "ticket")
			if v.TPMID != tpmIDOf(t, thief) || v.Accepted {
				t.Errorf("verdict is of %s", v.TPMID)
			}
			return v
		}
		evil := rejectThief()
		if msg := f.wantUserError(logical.UpdateOperation, "baseline/fleet/promote", newPromoteRequest(evil, methodTicket)); !strings.Contains(msg, tpmIDOf(t, thief)) {
			t.Errorf("got error %q", msg)
		}

		f.write("host/spire", map[string]any{"tpm_ids": sequentialTPMID(1), "roles": allRoles})
		if resp := f.mustRequest(logical.ReadOperation, "verdict/spire", nil); resp != nil {
			t.Errorf("a new host begins with %v", resp.Data)
		}
		f.wantUserError(logical.UpdateOperation, "baseline/fleet/promote", newPromoteRequest(evil, methodTicket))
		f.mustRequest(logical.DeleteOperation, "host/spire", nil)

		rejectThief()
		f.mustLogin(tpm, loginWithTicket(ticket))
		if v := f.readVerdict("spire", "ticket"); v.TPMID != tpmIDOf(t, tpm) || !v.Accepted {
			t.Errorf("verdict is of %s, accepted: %v", v.TPMID, v.Accepted)
		}
		f.write("baseline/fleet/promote", newPromoteRequest(f.readVerdict("spire", "ticket"), methodTicket))
	})
}

// A host that is listed by its EK certificate has no TPM ID until a login is accepted. A verdict
// from a rejected login still belongs to the host, until the host record lists a different
// certificate.
func TestVerdictBelongsToHostListedByCertificate(t *testing.T) {
	forEachStorage(t, func(_ *testing.T, f *fleetFixture) {
		tpm := f.newBootedTPM("new")
		sum, serial := f.certificateHashes(tpm.EKCertificate)
		f.write("role/allow-list", map[string]any{"baselines": "fleet", "pcr_values": "enforce"})
		f.write("host/spire", map[string]any{"ek_certificate_sha256": sum, "roles": allRoles})
		f.wantRule(f.tryLogin(tpm, loginAs(methodAllowList)), attest.RuleBootPolicy)
		verdict := f.readVerdict("spire", "allow-list")
		f.write("host/spire", map[string]any{"ek_certificate_sha256": "", "ek_issuer_serial": strings.Repeat("ab", 32)})
		f.wantUserError(logical.UpdateOperation, "baseline/fleet/promote", newPromoteRequest(verdict, methodAllowList))

		f.mustRequest(logical.DeleteOperation, tombstonePrefix+"certificate-"+sum, nil)
		f.write("host/spire", map[string]any{"ek_issuer_serial": serial})
		f.wantRule(f.tryLogin(tpm, loginAs(methodAllowList)), attest.RuleBootPolicy)
		f.write("baseline/fleet/promote", newPromoteRequest(f.readVerdict("spire", "allow-list"), methodAllowList))
		f.mustLogin(tpm, loginAs(methodAllowList))
	})
}

// A verdict without a TPM ID belongs to the host only once the host has been accepted under that
// role. From then on, no other TPM writes to the verdict's storage key.
func TestLegacyVerdictOwnership(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newBootedTPM("good")
		f.write("role/allow-list", map[string]any{"baselines": "fleet", "pcr_values": "monitor"})
		f.enrol("spire", tpm)
		f.mustLogin(tpm, loginAs(methodAllowList))
		removeTPMID := func() {
			stored, key := map[string]any{}, verdictPrefix+"spire/allow-list"
			must.OK(t, json.Unmarshal([]byte(f.snapshot()[key]), &stored))
			delete(stored, "tpm_id")
			must.OK(t, save(t.Context(), f.storage, key, stored))
		}
		removeTPMID()
		f.write("baseline/other/promote", newPromoteRequest(f.readVerdict("spire", "allow-list"), methodAllowList))

		must.OK(t, deletePin(t.Context(), f.storage, attest.TPMID(tpmIDOf(t, tpm))))
		f.wantUserError(logical.UpdateOperation, "baseline/other/promote", newPromoteRequest(f.readVerdict("spire", "allow-list"), methodAllowList))
		f.dropCache()
		f.mustLogin(tpm, loginAs(methodAllowList))
		f.write("baseline/other/promote", newPromoteRequest(f.readVerdict("spire", "allow-list"), methodAllowList))
	})
}

func TestVerdictsAreRemovedWhenTPMChanges(t *testing.T) {
	for name, change := range map[string]func(*bootFixture){
		"replace": func(f *bootFixture) { f.write("host/spire/replace", map[string]any{"tpm_ids": sequentialTPMID(77)}) },
		"write":   func(f *bootFixture) { f.write("host/spire", map[string]any{"tpm_ids": sequentialTPMID(77)}) },
		"inventory": func(f *bootFixture) {
			f.write("inventory", map[string]any{"hosts": []any{map[string]any{"name": "spire", "tpm_ids": sequentialTPMID(77)}}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newBootFixture(t, monitorAllChecks)
			for _, tpm := range []*attacker.TPM{f.spireTPM, f.secondTPM} {
				_, _, err := f.tryLogin(tpm, "boot")
				must.OK(t, err)
			}
			state := f.readVerdict("spire", "boot").StateID
			f.write("host/spire", map[string]any{"roles": "boot"})
			f.readVerdict("spire", "boot") // the TPM is unchanged, so the verdict still exists
			change(f)
			if resp := f.mustRequest(logical.ReadOperation, "verdict/spire", nil); resp != nil {
				t.Errorf("verdict of the previous TPM still exists: %v", resp.Data)
			}
			f.wantUserError(logical.UpdateOperation, "baseline/fleet/promote", map[string]any{"host": "spire", "role": "boot", "state_id": state})
			f.readVerdict("second", "boot")
		})
	}
}
