// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"slices"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// allRoles lists all roles of a fleetFixture. Tests use it to show that a blocked host cannot log
// in with any role.
const allRoles = "allow-list,ticket,pending"

// newEnrolledTPM creates a TPM, enrols it with all roles, and logs it in once.
func (f *fleetFixture) newEnrolledTPM(name string) *attacker.TPM {
	f.t.Helper()
	tpm := f.newTPM()
	f.write("host/"+name, map[string]any{"tpm_ids": tpmIDOf(f.t, tpm), "roles": allRoles})
	f.mustLogin(tpm, loginAs(methodAllowList))
	return tpm
}

func TestDisabledOrQuarantinedHostCannotLogIn(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		for _, action := range []string{"disable", "quarantine"} {
			f.write("host/spire/"+action, nil)
			f.write("host/spire/"+action, nil)
			for _, role := range []enrolmentMethod{methodAllowList, methodTicket, methodPending} {
				f.wantLoginRejected(tpm, loginAs(role), attest.RuleHostDisabled)
			}
			if state := f.read("host/spire")["state"]; state != action+"d" {
				t.Errorf("state is %v", state)
			}
			// Neither writing the record nor importing it again changes the host's state.
			f.write("host/spire", map[string]any{"tpm_ids": tpmIDOf(t, tpm), "roles": allRoles})
			f.importHosts(false, inventoryHost{"name": "spire", "roles": []string{string(methodAllowList)}})
			f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
			f.write("host/spire", map[string]any{"roles": allRoles})
			f.write("host/spire/accept-reset", nil)
			f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
			f.write("host/spire/enable", nil)
			f.mustLogin(tpm, loginAs(methodAllowList))
		}
		// Disabling a quarantined host must not let it log in.
		f.write("host/spire/quarantine", nil)
		f.write("host/spire/disable", nil)
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
		for _, action := range []string{"enable", "disable", "quarantine", "accept-reset"} {
			f.wantUserError(logical.UpdateOperation, "host/nobody/"+action, nil)
		}
	})
}

// A quarantined machine must not be able to log in with its other EK, whether that EK is reserved
// or unknown.
func TestQuarantinedTPMCannotUseOtherEK(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		other := f.withOtherEK(tpm)
		f.write("host/spire/quarantine", nil)
		for _, role := range []enrolmentMethod{methodAllowList, methodTicket, methodPending} {
			f.wantLoginRejected(other, loginAs(role), attest.RuleTPMTaken)
		}
		f.wantLoginRejected(other, loginWithTicket(f.issueAnyTPMTicket("auth")), attest.RuleTPMTaken)
		f.write("host/third", map[string]any{"tpm_ids": tpmIDOf(t, other), "roles": allRoles})
		f.wantLoginRejected(other, loginAs(methodAllowList), attest.RuleTPMTaken)

		f.mustRequest(logical.DeleteOperation, "host/third", nil)
		f.mustRequest(logical.DeleteOperation, tombstonePrefix+tpmIDOf(t, other), nil)
		f.write("host/spire", map[string]any{"tpm_ids": []string{tpmIDOf(t, tpm), tpmIDOf(t, other)}})
		f.wantLoginRejected(other, loginAs(methodAllowList), attest.RuleTPMTaken)
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
	})
}

// An operator can change which EK a host logs in with by reordering tpm_ids.
func TestReservedTPMIDCanBecomePrimary(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		other := f.withOtherEK(tpm)
		f.write("host/spire", map[string]any{"tpm_ids": []string{tpmIDOf(t, other), tpmIDOf(t, tpm)}})
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleTPMTaken)
		c, data := f.prepareLogin(other, loginAs(methodAllowList))
		if c.Kind != attest.KindActivate {
			t.Errorf("kind %s for a key that never logged in", c.Kind)
		}
		_, err := f.request(logical.UpdateOperation, loginPath, data)
		must.OK(t, err)
		f.write("host/spire", map[string]any{"tpm_ids": []string{tpmIDOf(t, tpm), tpmIDOf(t, other)}})
		f.mustLogin(tpm, loginAs(methodAllowList))
	})
}

// wantBlocked checks that the TPM can neither log in nor be enrolled by any method.
func (f *fleetFixture) wantBlocked(tpm *attacker.TPM, name string) {
	f.t.Helper()
	for _, role := range []enrolmentMethod{methodAllowList, methodTicket, methodPending} {
		f.wantLoginRejected(tpm, loginAs(role), attest.RuleHostDisabled)
	}
	f.wantLoginRejected(tpm, loginWithTicket(f.issueAnyTPMTicket(name)), attest.RuleHostDisabled)
	f.wantUserError(logical.UpdateOperation, "host/"+name, map[string]any{"tpm_ids": tpmIDOf(f.t, tpm)})
	if result := f.importHosts(false, inventoryHost{"name": name, "tpm_ids": []string{tpmIDOf(f.t, tpm)}}); len(result.refused) != 1 {
		f.t.Errorf("imported: %v", result)
	}
	sum, _ := f.certificateHashes(tpm.EKCertificate)
	f.write("host/"+name, map[string]any{"ek_certificate_sha256": sum, "roles": allRoles})
	f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
	f.mustRequest(logical.DeleteOperation, "host/"+name, nil)
}

// Deleting a host blocks its TPM until the tombstone is removed, even if the TPM presents another
// EK. The TPM can then enrol again with no stored history.
func TestTombstoneBlocksDeletedHost(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		f.write("host/spire/quarantine", nil)
		f.mustRequest(logical.DeleteOperation, "host/spire", nil)
		f.wantBlocked(tpm, "again")
		other := f.withOtherEK(tpm)
		f.wantLoginRejected(other, loginWithTicket(f.issueAnyTPMTicket("again")), attest.RuleTPMTaken)
		f.wantLoginRejected(other, loginAs(methodPending), attest.RuleTPMTaken)

		id := tpmIDOf(t, tpm)
		sum, _ := f.certificateHashes(tpm.EKCertificate)
		// This tombstone is left over from the host record that wantBlocked created.
		certTombstone := "certificate-" + sum
		if keys := f.mustRequest(logical.ListOperation, tombstonePrefix, nil).Data["keys"].([]string); !slices.Equal(keys, []string{certTombstone, id}) {
			t.Errorf("tombstones: %v", keys)
		}
		tomb := f.read(tombstonePrefix + id)
		if tomb["host"] != "spire" || tomb["reason"] != "deleted" || tomb["ak_name"] == "" {
			t.Errorf("tombstone is %v", tomb)
		}
		f.mustRequest(logical.DeleteOperation, tombstonePrefix+id, nil)
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostDisabled)
		f.mustRequest(logical.DeleteOperation, tombstonePrefix+certTombstone, nil)
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleHostUnknown)
		f.enrol("spire", tpm)
		if h := f.read("host/spire"); h["last_seen"] != "" || h["ak_name"] != "" || h["state"] != "active" {
			t.Errorf("the new host has old state: %v", h)
		}
		c, _ := f.prepareLogin(tpm, loginAs(methodAllowList))
		if c.Kind != attest.KindActivate {
			t.Errorf("kind %s", c.Kind)
		}
		// A cleared TPM can log in, because no counters are stored for the new host record.
		tpm.Clear()
		f.mustLogin(tpm, loginAs(methodAllowList))
	})
}

func TestTombstoneRemovalAllowsOtherEK(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		f.mustRequest(logical.DeleteOperation, "host/spire", nil)
		f.mustRequest(logical.DeleteOperation, tombstonePrefix+tpmIDOf(t, tpm), nil)
		f.mustRequest(logical.DeleteOperation, tombstonePrefix+tpmIDOf(t, tpm), nil)
		other := f.withOtherEK(tpm)
		f.enrol("spire", other)
		f.mustLogin(other, loginAs(methodAllowList))
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleTPMTaken)
	})
}

// Only the tombstones of the host's identifiers and the AK's index entry may remain.
func TestDeletedHostLeavesOnlyTombstones(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		before := f.storedKeys()
		tpm := f.newTPM()
		reserved := f.withOtherEK(tpm)
		sum, _ := f.certificateHashes(tpm.EKCertificate)
		f.write("host/spire", map[string]any{
			"tpm_ids": []string{tpmIDOf(t, tpm), tpmIDOf(t, reserved)}, "ek_certificate_sha256": sum, "roles": allRoles,
		})
		f.mustLogin(tpm, loginAs(methodAllowList))
		f.mustRequest(logical.DeleteOperation, "host/spire", nil)
		ak, err := attest.ParseAK(tpm.AK.Public)
		must.OK(t, err)
		want := append(before, tombstonePrefix+tpmIDOf(t, tpm), tombstonePrefix+tpmIDOf(t, reserved), tombstonePrefix+"certificate-"+sum, akKey(ak))
		slices.Sort(want)
		if got := f.storedKeys(); !slices.Equal(got, want) {
			t.Errorf("left: %v, want %v", got, want)
		}
		for _, name := range []string{tpmIDOf(t, tpm), tpmIDOf(t, reserved), "certificate-" + sum} {
			f.mustRequest(logical.DeleteOperation, tombstonePrefix+name, nil)
		}
		if got := f.storedKeys(); !slices.Equal(got, before) {
			t.Errorf("left: %v, want %v", got, before)
		}
	})
}

func TestReplaceHostTPM(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		old, replacement := f.newEnrolledTPM("spire"), f.newTPM()
		f.write("host/spire", map[string]any{"allow_uncertified_ek": true})
		f.write("host/spire/disable", nil)
		f.wantUserError(logical.UpdateOperation, "host/nobody/replace", map[string]any{"tpm_ids": tpmIDOf(t, replacement)})
		f.wantUserError(logical.UpdateOperation, "host/spire/replace", nil)
		f.write("host/spire/replace", map[string]any{"tpm_ids": tpmIDOf(t, replacement)})
		h := f.read("host/spire")
		if h["state"] != "disabled" || h["allow_uncertified_ek"] != false || h["ak_name"] != "" || h["last_seen"] != "" ||
			!slices.Equal(h["roles"].([]string), []string{"allow-list", "ticket", "pending"}) {
			t.Errorf("host is %v", h)
		}
		f.wantLoginRejected(replacement, loginAs(methodAllowList), attest.RuleHostDisabled)
		f.write("host/spire/enable", nil)
		f.mustLogin(replacement, loginAs(methodAllowList))
		f.wantBlocked(old, "again")
		if tomb := f.read(tombstonePrefix + tpmIDOf(t, old)); tomb["reason"] != "replaced" || tomb["host"] != "spire" {
			t.Errorf("tombstone is %v", tomb)
		}

		// Identify the replacement TPM by its certificate, as an operator would for a machine that
		// has never been booted.
		third := f.newTPM()
		_, serial := f.certificateHashes(third.EKCertificate)
		f.write("host/spire/replace", map[string]any{"ek_issuer_serial": serial})
		if ids := f.read("host/spire")["tpm_ids"]; ids == nil || len(ids.([]attest.TPMID)) != 0 {
			t.Errorf("host has %v", ids)
		}
		f.wantBlocked(replacement, "again")
		f.mustLogin(third, loginAs(methodAllowList))
		// The old TPM cannot be restored while it has a tombstone.
		f.wantUserError(logical.UpdateOperation, "host/spire/replace", map[string]any{"tpm_ids": tpmIDOf(t, old)})
		f.mustLogin(third, loginAs(methodAllowList))
	})
}

func TestTPMIDsAndAKsAreUnique(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		spire, auth := f.newEnrolledTPM("spire"), f.newEnrolledTPM("auth")
		before := f.snapshot()
		f.wantUserError(logical.UpdateOperation, "host/third", map[string]any{"tpm_ids": tpmIDOf(t, spire)})
		f.wantUserError(logical.UpdateOperation, "host/third", map[string]any{"tpm_ids": []string{tpmIDOf(t, f.newTPM()), tpmIDOf(t, spire)}})
		f.wantUserError(logical.UpdateOperation, "host/auth", map[string]any{"tpm_ids": []string{tpmIDOf(t, auth), tpmIDOf(t, spire)}})
		f.wantUserError(logical.UpdateOperation, "host/auth/replace", map[string]any{"tpm_ids": tpmIDOf(t, spire)})
		f.wantUserError(logical.UpdateOperation, "host/third", map[string]any{"tpm_ids": []string{tpmIDOf(t, f.newTPM()), "sha256-00"}})
		duplicate := tpmIDOf(t, f.newTPM())
		f.wantUserError(logical.UpdateOperation, "host/third", map[string]any{"tpm_ids": []string{duplicate, duplicate}})
		f.wantStorageUnchanged(before)

		// An AK belongs to one TPM ID, even if two enrolled hosts both have the private key.
		auth.AK = spire.AK
		f.wantLoginRejected(auth, loginAs(methodAllowList), attest.RuleTPMTaken)
		f.mustLogin(spire, loginAs(methodAllowList))

		// When a TPM pins a new AK, its previous AK is released.
		must.OK(t, spire.NewAK())
		f.mustLogin(spire, loginAs(methodAllowList))
		f.mustLogin(auth, loginAs(methodAllowList))
	})
}

// If a host's permissions change between the challenge and the login, the state at the time of the
// login applies.
func TestLoginHonorsChangesSinceChallenge(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*fleetFixture, *attacker.TPM)
		want   attest.Rule
	}{
		"nothing":    {func(*fleetFixture, *attacker.TPM) {}, ""},
		"disabled":   {func(f *fleetFixture, _ *attacker.TPM) { f.write("host/spire/disable", nil) }, attest.RuleHostDisabled},
		"quarantine": {func(f *fleetFixture, _ *attacker.TPM) { f.write("host/spire/quarantine", nil) }, attest.RuleHostDisabled},
		"disabled and enabled": {func(f *fleetFixture, _ *attacker.TPM) {
			f.write("host/spire/disable", nil)
			f.write("host/spire/enable", nil)
		}, ""},
		"deleted":        {func(f *fleetFixture, _ *attacker.TPM) { f.mustRequest(logical.DeleteOperation, "host/spire", nil) }, attest.RuleHostDisabled},
		"without a role": {func(f *fleetFixture, _ *attacker.TPM) { f.write("host/spire", map[string]any{"roles": ""}) }, attest.RuleRole},
		"role changed":   {func(f *fleetFixture, _ *attacker.TPM) { f.write("role/allow-list", map[string]any{"token_ttl": "1m"}) }, attest.RuleState},
		"enrolment method changed": {func(f *fleetFixture, _ *attacker.TPM) {
			f.write("role/allow-list", map[string]any{"way_in": "ticket"})
		}, attest.RuleState},
		"role deleted":     {func(f *fleetFixture, _ *attacker.TPM) { f.mustRequest(logical.DeleteOperation, "role/allow-list", nil) }, attest.RuleState},
		"audience removed": {func(f *fleetFixture, _ *attacker.TPM) { f.write("config", map[string]any{"audiences": ""}) }, attest.RuleAudience},
		"reserved": {func(f *fleetFixture, tpm *attacker.TPM) {
			f.write("host/spire", map[string]any{"tpm_ids": []string{tpmIDOf(f.t, f.newTPM()), tpmIDOf(f.t, tpm)}})
		}, attest.RuleTPMTaken},
	} {
		for _, kind := range []attest.Kind{attest.KindActivate, attest.KindKnown} {
			t.Run(name+"/"+string(kind), func(t *testing.T) {
				forEachStorage(t, func(t *testing.T, f *fleetFixture) {
					tpm := f.newTPM()
					f.enrol("spire", tpm)
					if kind == attest.KindKnown {
						f.mustLogin(tpm, loginAs(methodAllowList))
					}
					c, data := f.prepareLogin(tpm, loginAs(methodAllowList))
					if c.Kind != kind {
						t.Fatalf("kind %s", c.Kind)
					}
					tc.change(f, tpm)
					if tc.want != "" {
						f.wantRequestRejected(data, tc.want)
						return
					}
					_, err := f.request(logical.UpdateOperation, loginPath, data)
					must.OK(t, err)
				})
			})
		}
	}
}

// A login that answers a challenge of kind "known" is rejected if the pinned AK has since been
// deleted or replaced.
func TestLoginRechecksPinnedAK(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newEnrolledTPM("spire")
		_, data := f.prepareLogin(tpm, loginAs(methodAllowList))
		id := tpmIDOf(t, tpm)
		f.mustRequest(logical.DeleteOperation, "host/spire", nil)
		f.mustRequest(logical.DeleteOperation, tombstonePrefix+id, nil)
		f.write("host/spire", map[string]any{"tpm_ids": id, "roles": allRoles})
		f.wantRequestRejected(data, attest.RuleState)

		f.mustLogin(tpm, loginAs(methodAllowList))
		_, data = f.prepareLogin(tpm, loginAs(methodAllowList))
		clone := tpm.Clone()
		must.OK(t, clone.NewAK())
		f.mustLogin(clone, loginAs(methodAllowList))
		f.wantRequestRejected(data, attest.RuleState)
	})
}

// A host can be listed by its EK certificate and never log in. Deleting such a host blocks the
// certificate until the tombstone is removed.
func TestDeleteHostBlocksListedCertificate(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		for field, prefix := range map[string]string{"ek_certificate_sha256": "certificate-", "ek_issuer_serial": "serial-"} {
			tpm := f.newTPM()
			sum, serial := f.certificateHashes(tpm.EKCertificate)
			name := map[string]string{"certificate-": sum, "serial-": serial}[prefix]
			f.write("host/spire", map[string]any{field: name, "roles": allRoles})
			f.write("host/spire/quarantine", nil)
			f.mustRequest(logical.DeleteOperation, "host/spire", nil)
			ticket := f.issueAnyTPMTicket("again")
			for _, l := range []attacker.Login{loginAs(methodAllowList), loginAs(methodPending), loginWithTicket(ticket)} {
				f.wantLoginRejected(tpm, l, attest.RuleHostDisabled)
			}
			if msg := f.wantUserError(logical.UpdateOperation, "host/other", map[string]any{field: name}); !strings.Contains(msg, "tombstone/"+prefix+name) {
				t.Errorf("got error %q", msg)
			}
			if !strings.Contains(f.lastRefusalLogLine(), "tombstone/"+prefix+name) {
				t.Errorf("logged: %s", f.lastRefusalLogLine())
			}
			tomb := f.read(tombstonePrefix + prefix + name)
			if tomb["host"] != "spire" || tomb["reason"] != "deleted" {
				t.Errorf("tombstone is %v", tomb)
			}
			f.mustRequest(logical.DeleteOperation, tombstonePrefix+prefix+name, nil)
			f.mustLogin(tpm, loginWithTicket(ticket))
			f.mustRequest(logical.DeleteOperation, "host/again", nil)
		}
	})
}

// lastRefusalLogLine returns the most recent log line about a refusal.
func (f *fleetFixture) lastRefusalLogLine() string {
	lines := strings.Split(f.logs.String(), "\n")
	for _, line := range slices.Backward(lines) {
		if strings.Contains(line, `"refused"`) {
			return line
		}
	}
	return ""
}
