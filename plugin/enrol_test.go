// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"slices"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

func TestRoleRequiresExactlyOneEnrolmentMethod(t *testing.T) {
	f := newTxFleetFixture(t)
	for _, method := range []any{nil, "", "allow-list,ticket", "all", []string{"ticket", "pending"}} {
		data := map[string]any{"pcrs": "7"}
		if method != nil {
			data["way_in"] = method
		}
		resp, err := f.request(logical.UpdateOperation, "role/new", data)
		if err == nil && !resp.IsError() {
			t.Errorf("a role with way_in %v was accepted", method)
		}
	}
	if resp := f.mustRequest(logical.ReadOperation, "role/new", nil); resp != nil {
		t.Errorf("a refused role is there: %v", resp.Data)
	}

	// If a role with an invalid enrolment method is somehow stored, even listed hosts cannot log in
	// with it.
	tpm := f.newTPM()
	f.enrol("spire", tpm)
	for _, method := range []string{"", "allow-list,ticket"} {
		r, err := load[role](t.Context(), f.storage, rolePrefix+string(methodAllowList))
		must.OK(t, err)
		r.WayIn = enrolmentMethod(method)
		must.OK(t, f.backend.transact(t.Context(), f.storage, func(s logical.Storage) error {
			return save(t.Context(), s, rolePrefix+string(methodAllowList), r)
		}))
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleRole)
	}
}

func TestUnknownHostIsRejected(t *testing.T) {
	forEachStorage(t, func(_ *testing.T, f *fleetFixture) {
		f.wantLoginRejected(f.newTPM(), loginAs(methodAllowList), attest.RuleHostUnknown)
		f.wantLoginRejected(f.newTPM(), loginAs(methodTicket), attest.RuleHostUnknown)
	})
}

func TestHostListedByTPMIDCanLogIn(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm, other := f.newTPM(), f.withOtherEK(f.newTPM())
		f.write("host/spire", map[string]any{
			"tpm_ids": []string{tpmIDOf(t, tpm), tpmIDOf(t, other)}, "roles": "allow-list,ticket,pending",
		})
		for _, role := range []enrolmentMethod{methodAllowList, methodTicket, methodPending} {
			if host := f.mustLogin(tpm, loginAs(role)); host != "spire" {
				t.Errorf("logged in as host %s", host)
			}
		}
		// The host's other TPM IDs are reserved and cannot log in.
		for _, role := range []enrolmentMethod{methodAllowList, methodTicket, methodPending} {
			f.wantLoginRejected(other, loginAs(role), attest.RuleTPMTaken)
		}
	})
}

// certificateHashes returns the values of ek_certificate_sha256 and ek_issuer_serial for a
// certificate.
func (f *fleetFixture) certificateHashes(der []byte) (sum, issuerSerial string) {
	f.t.Helper()
	certHash := sha256.Sum256(der)
	c, err := x509.ParseCertificate(der)
	must.OK(f.t, err)
	serial := c.SerialNumber.Bytes()
	if serial[0] >= 0x80 {
		serial = append([]byte{0}, serial...)
	}
	issuerSerialHash := sha256.Sum256(append(slices.Clone(f.vendor.Certificate.RawSubjectPublicKeyInfo), serial...))
	return hex.EncodeToString(certHash[:]), hex.EncodeToString(issuerSerialHash[:])
}

// If a host is listed by its EK certificate, its first login adds the TPM ID to the host record.
// From then on the host is found by that ID, even with a reissued certificate.
func TestFirstLoginBindsTPMID(t *testing.T) {
	for _, field := range []string{"ek_certificate_sha256", "ek_issuer_serial"} {
		t.Run(field, func(t *testing.T) {
			forEachStorage(t, func(t *testing.T, f *fleetFixture) {
				tpm, unlisted := f.newTPM(), f.newTPM()
				sum, serial := f.certificateHashes(tpm.EKCertificate)
				name := map[string]string{"ek_certificate_sha256": sum, "ek_issuer_serial": serial}[field]
				f.write("host/spire", map[string]any{field: strings.ToUpper(name), "roles": "allow-list,pending"})

				f.wantLoginRejected(unlisted, loginAs(methodAllowList), attest.RuleHostUnknown)
				f.wantLoginRejected(tpm.WithoutCertificate(), loginAs(methodAllowList), attest.RuleEKCertificate)
				if ids := f.read("host/spire")["tpm_ids"].([]attest.TPMID); len(ids) != 0 {
					t.Fatalf("bound to %v before its first login", ids)
				}
				if host := f.mustLogin(tpm, loginAs(methodAllowList)); host != "spire" {
					t.Errorf("logged in as host %s", host)
				}
				if ids := f.read("host/spire")["tpm_ids"].([]attest.TPMID); len(ids) != 1 || string(ids[0]) != tpmIDOf(t, tpm) {
					t.Fatalf("bound to %v", ids)
				}
				before := f.snapshot()
				f.mustLogin(tpm, loginAs(methodAllowList))
				f.mustLogin(tpm, loginAs(methodPending))
				f.wantStorageUnchanged(before)

				reissuedCert, err := f.vendor.Certify(tpm.EK.Public())
				must.OK(t, err)
				tpm.EKCertificate = reissuedCert
				f.mustLogin(tpm, loginAs(methodAllowList))
				f.wantLoginRejected(unlisted, loginAs(methodAllowList), attest.RuleHostUnknown)
			})
		})
	}
}

func TestCertificateBelongsToOneHost(t *testing.T) {
	f := newTxFleetFixture(t)
	tpm, other := f.newTPM(), f.newTPM()
	sum, serial := f.certificateHashes(tpm.EKCertificate)
	f.write("host/spire", map[string]any{"ek_certificate_sha256": sum, "roles": "allow-list"})
	f.wantUserError(logical.UpdateOperation, "host/auth", map[string]any{"ek_certificate_sha256": sum})
	f.wantUserError(logical.UpdateOperation, "host/auth", map[string]any{"ek_certificate_sha256": sum, "ek_issuer_serial": serial})

	// If two host records list the same EK in different ways, the first login adds the TPM ID to
	// only one of them.
	f.write("host/auth", map[string]any{"ek_issuer_serial": serial, "roles": "allow-list"})
	if host := f.mustLogin(tpm, loginAs(methodAllowList)); host != "spire" {
		t.Errorf("logged in as host %s", host)
	}
	if host := f.mustLogin(tpm, loginAs(methodAllowList)); host != "spire" {
		t.Errorf("logged in as host %s", host)
	}

	// A host that already has a TPM ID does not gain a second one by listing another TPM's
	// certificate.
	sum, _ = f.certificateHashes(other.EKCertificate)
	f.write("host/spire", map[string]any{"ek_certificate_sha256": sum})
	f.wantLoginRejected(other, loginAs(methodAllowList), attest.RuleTPMTaken)
}

func TestConcurrentFirstLoginsBindTPMIDOnce(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		tpm := f.newTPM()
		sum, _ := f.certificateHashes(tpm.EKCertificate)
		f.write("host/spire", map[string]any{"ek_certificate_sha256": sum, "roles": "allow-list"})
		var bodies []map[string]any
		for range 8 {
			_, data := f.prepareLogin(tpm, loginAs(methodAllowList))
			bodies = append(bodies, data)
		}
		if accepted := f.loginConcurrently(bodies); accepted != 8 {
			t.Errorf("%d of 8 logins succeeded", accepted)
		}
		if ids := f.read("host/spire")["tpm_ids"].([]attest.TPMID); len(ids) != 1 {
			t.Errorf("bound to %v", ids)
		}
	})
}

// An uncertified EK can log in only if both the role and the host record allow it. The role must
// accept that EK class, and the host record must list the EK and set allow_uncertified_ek. Such an
// EK can never enrol by ticket or through the pending queue.
func TestUncertifiedEKRequiresOptIn(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		f.write("role/strict", map[string]any{"way_in": "allow-list", "ek_classes": "virtual", "pcrs": "7"})
		tpm := f.newTPM().WithoutCertificate()
		strictLogin := attacker.Login{Role: "strict", Audience: testAudience}

		for _, role := range []enrolmentMethod{methodAllowList, methodTicket, methodPending} {
			f.wantLoginRejected(tpm, loginAs(role), attest.RuleEKCertificate)
		}
		l := loginAs(methodTicket)
		l.Ticket = f.issueTicket(map[string]any{"host": "spire", "role": "ticket", "tpm_id": tpmIDOf(t, tpm)})
		f.wantLoginRejected(tpm, l, attest.RuleEKCertificate)

		f.write("host/spire", map[string]any{"tpm_ids": tpmIDOf(t, tpm), "roles": "allow-list,strict"})
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleEKCertificate)
		f.write("host/spire", map[string]any{"allow_uncertified_ek": true})
		f.wantLoginRejected(tpm, strictLogin, attest.RuleEKCertificate)
		f.mustLogin(tpm, loginAs(methodAllowList))
		f.mustLogin(tpm, loginAs(methodAllowList))

		// allow_uncertified_ek applies only to the host that has it.
		other := f.newTPM().WithoutCertificate()
		f.enrol("auth", other)
		f.wantLoginRejected(other, loginAs(methodAllowList), attest.RuleEKCertificate)
		f.write("host/spire", map[string]any{"allow_uncertified_ek": false})
		f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleEKCertificate)
	})
}

// The server must not reveal whether a TPM is listed until the TPM has proven its identity. Listed,
// unlisted and disabled TPMs get the same kind of challenge.
func TestChallengeDoesNotRevealHostRecords(t *testing.T) {
	f := newTxFleetFixture(t)
	listed, unlisted, disabled := f.newTPM(), f.newTPM(), f.newTPM()
	f.enrol("spire", listed)
	f.enrol("auth", disabled)
	f.write("host/auth/disable", nil)
	for _, tpm := range []*attacker.TPM{listed, unlisted, disabled, listed.WithoutCertificate(), unlisted.WithoutCertificate()} {
		c, err := tpm.Challenge(t.Context(), attacker.Handler(f.serve), string(methodAllowList))
		must.OK(t, err)
		if c.Kind != attest.KindActivate {
			t.Errorf("kind %s", c.Kind)
		}
	}
}

// newDualEKTPM simulates one TPM that has two EKs of different types. It returns a fake TPM for
// each EK, each with its own AK.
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
		for _, tpm := range []*attacker.TPM{other, other.WithoutCertificate()} {
			f.wantLoginRejected(tpm, loginWithTicket(ticket), attest.RuleEKCertificate)
			f.wantLoginRejected(tpm, loginAs(methodPending), attest.RuleEKCertificate)
			f.write("host/listed", map[string]any{"tpm_ids": tpmIDOf(t, other), "roles": allRoles, "allow_uncertified_ek": true})
			f.wantLoginRejected(tpm, loginAs(methodAllowList), attest.RuleEKCertificate)
		}
		// The other EK is accepted if the role lists its key type or does not restrict key types. A
		// login fails if the role changes while it is in progress.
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

// A host can be listed by the issuer and serial number of its EK certificate. A CA that copies that
// issuer's name must not be able to impersonate the host's TPM.
func TestIssuerSerialRejectsImpostorCA(t *testing.T) {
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
		c.Subject = hardwareVendor.Certificate.Subject
		c.RawSubject = hardwareVendor.Certificate.RawSubject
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
		t.Errorf("the real TPM logged in as host %s", host)
	}
}
