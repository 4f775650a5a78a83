// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"crypto/x509"
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"
	"github.com/openbao/openbao/sdk/v2/physical/inmem"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// newDualEKTPM returns one machine as seen through two EKs of different types, each with its own
// AK.
func (f *fleetFixture) newDualEKTPM() (p256, p384 *attacker.TPM) {
	f.t.Helper()
	p384, err := attacker.NewTPM(f.vendor, attacker.P384)
	must.OK(f.t, err)
	p384.EKCertificate, err = f.vendor.Certify(p384.EK.Public(), extendValidity)
	must.OK(f.t, err)
	return f.newTPM(), p384
}

// If all roles accept only one EK type, a denied machine cannot return with an EK of another type
// and a new AK.
func TestRoleRestrictsEKKeyTypes(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		for _, method := range []enrolmentMethod{methodAllowList, methodTicket, methodPending} {
			f.write("role/"+string(method), map[string]any{"ek_key_types": "p256"})
		}
		if types := f.read("role/ticket")["ek_key_types"]; !slices.Equal(types.([]ekKeyType), []ekKeyType{"p256"}) {
			t.Errorf("role says %v", types)
		}
		first, other := f.newDualEKTPM()
		f.wantPending(first, loginAs(methodPending))
		f.write(pendingPrefix+tpmIDOf(t, first)+"/deny", nil)
		ticket := f.issueAnyTPMTicket("again")
		for _, tpm := range []*attacker.TPM{other, other.Bare()} {
			f.wantLoginRejected(tpm, loginWithTicket(ticket), attest.RuleEKCertificate)
			f.wantLoginRejected(tpm, loginAs(methodPending), attest.RuleEKCertificate)
			f.write("host/listed", map[string]any{"tpm_ids": tpmIDOf(t, other), "roles": allRoles, "allow_uncertified_ek": true})
			f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleEKCertificate)
		}
		// The other EK works if the role lists its type or no types, but not if the role changes
		// during the login.
		f.write("role/allow-list", map[string]any{"ek_key_types": "rsa2048,p384"})
		f.mustLogin(other, loginAs(methodAllowList))
		f.write("role/allow-list", map[string]any{"ek_key_types": ""})
		f.mustLogin(other, loginAs(methodAllowList))
		_, data := f.prepareLogin(other, loginAs(methodAllowList))
		f.write("role/allow-list", map[string]any{"ek_key_types": "p256"})
		f.wantRequestRejected(data, attest.RuleState)
		f.wantUserError(logical.UpdateOperation, "role/ticket", map[string]any{"ek_key_types": "p256,p521"})
	})
}

func TestDeniedAKIsBlockedWithAnyEK(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		other := f.withOtherEK(tpm)
		f.wantPending(tpm, loginAs(methodPending))
		f.write(pendingPrefix+tpmIDOf(t, tpm)+"/deny", nil)
		f.wantLoginRejected(other, loginAs(methodPending), attest.RuleTPMTaken)
		f.wantLoginRejected(other, loginWithTicket(f.issueAnyTPMTicket("again")), attest.RuleTPMTaken)
		f.enrol("listed", other)
		f.wantLoginRejected(other, loginAs(methodAllowList), attest.RuleTPMTaken)
		ak, err := attest.ParseAK(tpm.AK.Public)
		must.OK(t, err)
		if name := f.read(tombstonePrefix + tpmIDOf(t, tpm))["ak_name"]; akPrefix+name.(string) != akKey(ak) {
			t.Errorf("tombstone has the AK %v", name)
		}
		f.wantIndexesConsistent()
		f.mustRequest(logical.DeleteOperation, tombstonePrefix+tpmIDOf(t, tpm), nil)
		f.mustLogin(other, loginAs(methodAllowList))
		f.wantIndexesConsistent()
	})
}

// Denying a pending TPM ID must not take its AK away from a host that has pinned that AK in the
// meantime.
func TestDenyKeepsAKPinnedToExistingHost(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		other := f.withOtherEK(tpm)
		f.wantPending(tpm, loginAs(methodPending))
		f.enrol("spire", other)
		f.mustLogin(other, loginAs(methodAllowList))
		f.write(pendingPrefix+tpmIDOf(t, tpm)+"/deny", nil)
		f.mustLogin(other, loginAs(methodAllowList))
		f.wantIndexesConsistent()
		f.mustRequest(logical.DeleteOperation, tombstonePrefix+tpmIDOf(t, tpm), nil)
		f.wantLoginRejected(tpm, loginAs(methodPending), attest.RuleTPMTaken)
		f.wantIndexesConsistent()
	})
}

// A CA that copies the subject of another CA must not be able to impersonate a TPM that is listed
// by issuer and serial number.
func TestIssuerSerialIgnoresCAWithSameName(t *testing.T) {
	f := newTxFleetFixture(t)
	hardwareVendor := f.vendor
	virtualVendor, err := attacker.NewVendor(attacker.P256, extendValidity)
	must.OK(t, err)
	f.write("config", map[string]any{"hardware_roots": hardwareVendor.PEM(), "virtual_roots": virtualVendor.PEM()})
	f.write("role/allow-list", map[string]any{"ek_classes": "hardware,virtual"})
	honest := f.newTPM()
	_, serial := f.certificateHashes(honest.EKCertificate)
	f.write("host/spire", map[string]any{"ek_issuer_serial": serial, "roles": "allow-list"})
	impostor, err := virtualVendor.Intermediate(attacker.P256, extendValidity, func(c *x509.Certificate) {
		c.Subject, c.RawSubject = hardwareVendor.Certificate.Subject, hardwareVendor.Certificate.RawSubject
	})
	must.OK(t, err)
	forged, err := attacker.NewTPM(impostor, attacker.P256)
	must.OK(t, err)
	c, err := x509.ParseCertificate(honest.EKCertificate)
	must.OK(t, err)
	forged.EKCertificate, err = impostor.Certify(forged.EK.Public(), func(x *x509.Certificate) { x.SerialNumber = c.SerialNumber })
	must.OK(t, err)
	f.wantLoginRejected(forged, loginAs(methodAllowList), attest.RuleHostUnknown)
	if host := f.mustLogin(honest, loginAs(methodAllowList)); host != "spire" {
		t.Errorf("the chip is host %s", host)
	}
}

// An approved host gets the roles that the operator specifies, never the role that the host
// requested.
func TestApprovePendingRequiresExplicitRoles(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		f.write("role/admin", map[string]any{"way_in": "pending", "ek_classes": "virtual", "pcrs": "7"})
		tpm := f.newTPM()
		f.wantPending(tpm, attacker.Login{Role: "admin", Audience: testAudience})
		path := pendingPrefix + tpmIDOf(t, tpm)
		if role := f.read(path)["role"]; role != "admin" {
			t.Errorf("it asked for %v", role)
		}
		for _, data := range []map[string]any{{"name": "spire"}, {"name": "spire", "roles": ""}} {
			if msg := f.wantUserError(logical.UpdateOperation, path+"/approve", data); !strings.Contains(msg, "admin") {
				t.Errorf("the operator hears %q", msg)
			}
		}
		f.write(path+"/approve", map[string]any{"name": "spire", "roles": "pending"})
		f.wantLoginRejected(tpm, attacker.Login{Role: "admin", Audience: testAudience}, attest.RuleRole)
		f.mustLogin(tpm, loginAs(methodPending))
	})
}

// Deleting a host that is listed by its certificate and has never logged in blocks that certificate
// until the tombstone is removed.
func TestDeletingHostListedByCertificateLeavesTombstone(t *testing.T) {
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
				t.Errorf("the operator hears %q", msg)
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

func TestVerdictsAreRemovedWhenTPMChanges(t *testing.T) {
	for name, change := range map[string]func(*bootFixture){
		"replace": func(f *bootFixture) { f.write("host/spire/replace", map[string]any{"tpm_ids": sequentialTPMID(77)}) },
		"write":   func(f *bootFixture) { f.write("host/spire", map[string]any{"tpm_ids": sequentialTPMID(77)}) },
		"inventory": func(f *bootFixture) {
			f.write("inventory", map[string]any{"hosts": []any{map[string]any{"name": "spire", "tpm_ids": sequentialTPMID(77)}}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newBootFixture(t, allMonitored)
			for _, tpm := range []*attacker.TPM{f.spireTPM, f.secondTPM} {
				_, _, err := f.tryLogin(tpm, "boot")
				must.OK(t, err)
			}
			state := f.readVerdict("spire", "boot").StateID
			f.write("host/spire", map[string]any{"roles": "boot"})
			f.readVerdict("spire", "boot") // the TPM is unchanged, so the verdict still exists
			change(f)
			if resp := f.mustRequest(logical.ReadOperation, "verdict/spire", nil); resp != nil {
				t.Errorf("verdict of the board before: %v", resp.Data)
			}
			f.wantUserError(logical.UpdateOperation, "baseline/fleet/promote", map[string]any{"host": "spire", "role": "boot", "state_id": state})
			f.readVerdict("second", "boot")
		})
	}
}

// If the transaction fails, the in-memory last-seen entry must be kept too.
func TestFailedHostWriteKeepsLastSeen(t *testing.T) {
	backing, err := inmem.NewInmem(nil, nil)
	must.OK(t, err)
	s := &failingCommitStorage{TransactionalStorage: logical.NewLogicalStorage(backing).(logical.TransactionalStorage)}
	f := newFleetFixture(t, s)
	tpm := f.newEnrolledTPM("spire")
	seen := f.lastSeen("spire")
	s.commitErr = errors.New("disk full")
	for path, op := range map[string]logical.Operation{
		"host/spire": logical.DeleteOperation, "host/spire/accept-reset": logical.UpdateOperation,
	} {
		if _, err := f.request(op, path, nil); err == nil {
			t.Errorf("%s succeeded", path)
		}
	}
	if _, err := f.request(logical.UpdateOperation, "host/spire/replace", map[string]any{"tpm_ids": sequentialTPMID(1)}); err == nil {
		t.Error("replace succeeded")
	}
	s.commitErr = nil
	if got := f.lastSeen("spire"); got != seen || got == "" {
		t.Errorf("last seen %q, was %q", got, seen)
	}
	clone := tpm.Clone()
	clone.Counters.Clock = 0
	f.mustLogin(tpm, loginAs(methodAllowList))
	f.wantLoginRejected(clone, loginAs(methodAllowList), attest.RuleClone)
	f.mustRequest(logical.DeleteOperation, "host/spire", nil)
}

func TestRiskyWritesReturnWarnings(t *testing.T) {
	f := newTxFleetFixture(t)
	oldID, newID := sequentialTPMID(1), sequentialTPMID(2)
	f.write("host/spire", map[string]any{"tpm_ids": oldID, "roles": "allow-list"})
	f.write("host/auth", map[string]any{"tpm_ids": []string{sequentialTPMID(5), sequentialTPMID(6)}, "roles": "allow-list"})
	f.wantPending(f.newTPM(), loginAs(methodPending))
	for name, tc := range map[string]struct {
		request     func() *logical.Response
		wantWarning string
	}{
		"role of a host": {func() *logical.Response {
			return f.write("host/new", map[string]any{"tpm_ids": sequentialTPMID(3), "roles": "allow-list,nope"})
		}, "unknown roles: nope"},
		"role of a ticket": {func() *logical.Response {
			return f.requestWrappedTicket(map[string]any{"host": "t1", "role": "ticket", "roles": "ticket,nope", "tpm_id": sequentialTPMID(9)})
		}, "unknown roles: nope"},
		"any TPM": {func() *logical.Response {
			return f.requestWrappedTicket(map[string]any{"host": "t2", "role": "ticket", "any_tpm": true})
		}, "any_tpm"},
		"role of an inventory": {func() *logical.Response {
			return f.write("inventory", map[string]any{"dry_run": true, "hosts": []any{map[string]any{"name": "x", "tpm_ids": sequentialTPMID(4), "roles": "nope"}}})
		}, "unknown roles: nope"},
		"board of an inventory": {func() *logical.Response {
			return f.write("inventory", map[string]any{"dry_run": true, "hosts": []any{map[string]any{"name": "spire", "tpm_ids": sequentialTPMID(8)}}})
		}, "1 hosts log in with another TPM now; their old TPMs are blocked or reserved: spire"},
		"given up": {func() *logical.Response {
			return f.write("host/spire", map[string]any{"tpm_ids": newID})
		}, "tombstone/" + oldID},
		"reserved": {func() *logical.Response {
			return f.write("host/auth", map[string]any{"tpm_ids": []string{sequentialTPMID(6), sequentialTPMID(5)}})
		}, sequentialTPMID(5) + " is now a reserved TPM ID"},
		"no baseline": {func() *logical.Response {
			return f.write("role/boot", map[string]any{"way_in": "allow-list", "pcrs": "7", "baselines": "nope", "pcr_values": "enforce"})
		}, "unknown baselines: nope"},
		"restarts each second": {func() *logical.Response {
			return f.write("role/often", map[string]any{"way_in": "allow-list", "pcrs": "7", "renew_after": 1})
		}, "restart services that often"},
	} {
		resp := tc.request()
		if resp == nil || !strings.Contains(strings.Join(resp.Warnings, "\n"), tc.wantWarning) {
			t.Errorf("%s: %+v", name, resp)
		}
	}
	f.write("role/used", map[string]any{"way_in": "allow-list", "pcrs": "7", "baselines": "fleet", "pcr_values": "enforce"})
	f.write("baseline/fleet", map[string]any{"components": ""})
	resp := f.mustRequest(logical.DeleteOperation, "baseline/fleet", nil)
	if resp == nil || len(resp.Warnings) != 1 || !strings.Contains(resp.Warnings[0], "still used by roles: used") {
		t.Errorf("baseline that is used: %+v", resp)
	}
	f.write("baseline/unused", map[string]any{"components": ""})
	if resp := f.mustRequest(logical.DeleteOperation, "baseline/unused", nil); resp != nil {
		t.Errorf("baseline that is not: %+v", resp)
	}
	f.wantUserError(logical.UpdateOperation, "host/spire/replace", map[string]any{"tpm_ids": newID})
}

// A duration that is out of range must be rejected, not truncated or allowed to overflow.
func TestOutOfRangeDurationsAreRejected(t *testing.T) {
	f := newBootFixture(t, allMonitored)
	_, _, err := f.tryLogin(f.spireTPM, "boot")
	must.OK(t, err)
	promotion := map[string]any{"host": "spire", "role": "boot", "state_id": f.readVerdict("spire", "boot").StateID}
	for _, seconds := range []int{-1, math.MaxInt, math.MaxInt/1_000_000_000 + 1, 1 << 55, math.MinInt} {
		promotion["ttl"] = seconds
		f.wantUserError(logical.UpdateOperation, "baseline/fleet/promote", promotion)
		f.wantUserError(logical.UpdateOperation, "role/boot", map[string]any{"renew_after": seconds})
	}
	promotion["ttl"] = int(maxEntryTTL.Seconds())
	f.write("baseline/fleet/promote", promotion)
	f.write("role/boot", map[string]any{"renew_after": int(maxRenewAfter.Seconds())})
}
