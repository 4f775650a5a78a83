// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"encoding/hex"
	"encoding/json"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// booted is a TPM of a fleet that measured something of its own.
func (f *fleet) booted(what string) *attacker.TPM {
	f.t.Helper()
	tpm := f.tpm()
	must.OK(f.t, tpm.Measure(attacker.Event{PCR: 7, Type: attacker.EventSeparator, Data: []byte(what)}))
	return tpm
}

func promotion(v *shown, role wayIn) map[string]any {
	return map[string]any{"host": "spire", "role": string(role), "state_id": v.StateID}
}

// What somebody booted who was refused with another's ticket does not pass for the
// state of the board that has the name afterwards.
func TestVerdictOfRefusedTicketHolder(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		thief, board := f.booted("evil"), f.booted("good")
		digest := board.Digest(attest.Selection{Bank: "sha256", PCRs: []int{0, 7}})
		f.write("baseline/fleet", map[string]any{"pcr_digests": hex.EncodeToString(digest[:])})
		f.write("role/ticket", map[string]any{"baselines": "fleet", "pcr_values": "enforce"})
		ticket := f.anyTicket("spire")
		refused := func() *shown {
			f.wantRule(f.attest(thief, with(ticket)), attest.RuleBootPolicy)
			v := f.verdict("spire", "ticket")
			if v.TPMID != idOf(t, thief) || v.Accepted {
				t.Errorf("verdict is of %s", v.TPMID)
			}
			return v
		}
		evil := refused()
		if said := f.refuses(logical.UpdateOperation, "baseline/fleet/promote", promotion(evil, byTicket)); !strings.Contains(said, idOf(t, thief)) {
			t.Errorf("an operator hears %q", said)
		}

		f.write("host/spire", map[string]any{"tpm_ids": tpmID(1), "roles": allWays})
		if resp := f.must(logical.ReadOperation, "verdict/spire", nil); resp != nil {
			t.Errorf("a new host begins with %v", resp.Data)
		}
		f.refuses(logical.UpdateOperation, "baseline/fleet/promote", promotion(evil, byTicket))
		f.must(logical.DeleteOperation, "host/spire", nil)

		refused()
		f.gets(board, with(ticket))
		if v := f.verdict("spire", "ticket"); v.TPMID != idOf(t, board) || !v.Accepted {
			t.Errorf("verdict is of %s, accepted: %v", v.TPMID, v.Accepted)
		}
		f.write("baseline/fleet/promote", promotion(f.verdict("spire", "ticket"), byTicket))
	})
}

// A host that its certificate names has no TPM ID before it is let in: what it was
// refused for is its own, until the record names another certificate.
func TestVerdictOfHostNamedByCertificate(t *testing.T) {
	eachStorage(t, func(_ *testing.T, f *fleet) {
		board := f.booted("new")
		sum, serial := f.certificateOf(board.EKCertificate)
		f.write("role/allow-list", map[string]any{"baselines": "fleet", "pcr_values": "enforce"})
		f.write("host/spire", map[string]any{"ek_certificate_sha256": sum, "roles": allWays})
		f.wantRule(f.attest(board, to(byAllowList)), attest.RuleBootPolicy)
		seen := f.verdict("spire", "allow-list")
		f.write("host/spire", map[string]any{"ek_certificate_sha256": "", "ek_issuer_serial": strings.Repeat("ab", 32)})
		f.refuses(logical.UpdateOperation, "baseline/fleet/promote", promotion(seen, byAllowList))

		f.must(logical.DeleteOperation, tombstonePrefix+"certificate-"+sum, nil)
		f.write("host/spire", map[string]any{"ek_issuer_serial": serial})
		f.wantRule(f.attest(board, to(byAllowList)), attest.RuleBootPolicy)
		f.write("baseline/fleet/promote", promotion(f.verdict("spire", "allow-list"), byAllowList))
		f.gets(board, to(byAllowList))
	})
}

// A verdict that was stored without its TPM is the host's if the host was ever
// accepted under that role: from then on nobody else writes there.
func TestStoredVerdictWithoutTPM(t *testing.T) {
	eachStorage(t, func(t *testing.T, f *fleet) {
		board := f.booted("good")
		f.write("role/allow-list", map[string]any{"baselines": "fleet", "pcr_values": "monitor"})
		f.enrol("spire", board)
		f.gets(board, to(byAllowList))
		nameless := func() {
			stored, key := map[string]any{}, verdictPrefix+"spire/allow-list"
			must.OK(t, json.Unmarshal([]byte(f.content()[key]), &stored))
			delete(stored, "tpm_id")
			must.OK(t, save(t.Context(), f.s, key, stored))
		}
		nameless()
		f.write("baseline/other/promote", promotion(f.verdict("spire", "allow-list"), byAllowList))

		must.OK(t, forget(t.Context(), f.s, attest.TPMID(idOf(t, board))))
		f.refuses(logical.UpdateOperation, "baseline/other/promote", promotion(f.verdict("spire", "allow-list"), byAllowList))
		f.cold()
		f.gets(board, to(byAllowList))
		f.write("baseline/other/promote", promotion(f.verdict("spire", "allow-list"), byAllowList))
	})
}
