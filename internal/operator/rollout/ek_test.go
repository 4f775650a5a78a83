// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/attacker"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

func TestUncertifiedTPMJoinsOnlyIfAdmitted(t *testing.T) {
	key := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	public := must.Get(x509.MarshalPKIXPublicKey(key.Public()))(t)
	admitInFile := func(r *testRun) {
		r.host.Uncertified = true
		r.host.TPM = webTPM
	}
	admitInRecord := func(r *testRun) {
		r.applier.observed.Hosts["web"] = openbao.Host{TPMIDs: []attest.TPMID{webTPM}, AllowUncertifiedEK: true}
	}
	hostCases{
		"not admitted":           {func(r *testRun) { r.host.TPM = webTPM }, "has no EK certificate", "[set-ek]"},
		"admitted in the file":   {admitInFile, "[set-ek][join]", ""},
		"admitted in the record": {admitInRecord, "[set-ek][join]", ""},
		"file admits another TPM": {func(r *testRun) {
			admitInFile(r)
			r.host.TPM = "other"
		}, "has no EK certificate", "[set-ek]"},
		"record admits another TPM": {func(r *testRun) {
			admitInRecord(r)
			r.host.TPM = "other"
			r.identity.TPM = "other"
		}, "has no EK certificate", "[set-ek]"},
		"configured already": {func(r *testRun) {
			admitInFile(r)
			r.identity.CertificateMissing = false
		}, "[join]", "[set-ek]"},
		"configured without admission": {func(r *testRun) { r.identity.CertificateMissing = false }, "does not admit", "[join]"},
		"certified":                    {func(r *testRun) { r.identity.EKCertificate = []byte{1} }, "[join]", "[set-ek]"},
		"download is not confirmed": {func(r *testRun) {
			r.identity.Manufacturer = "AMD"
			r.applier.Downloads = map[string]string{"web": "another URL"}
			r.Client.Fail(context.Canceled) // no request can leave this machine
		}, "was not confirmed", "[set-ek]"},
	}.run(t, func(r *testRun) {
		r.identity.EKPublic = public
		r.identity.CertificateMissing = true
	})
}

func TestDownloadedCertificateMustMatchTPMAndVendor(t *testing.T) {
	vendor := must.Get(attacker.NewVendor(attacker.P256))(t)
	otherVendor := must.Get(attacker.NewVendor(attacker.P256))(t)
	tpm := must.Get(attacker.NewTPM(vendor, attacker.P256))(t)
	id := must.Get(tpm.ID())(t)
	trusted := openbao.Fields{"firmware_roots": x509util.EncodePEM(vendor.Certificate)}
	s := baostub.Start(t)
	for _, tc := range []struct {
		config         any
		id             attest.TPMID
		want, unwanted string
	}{
		{trusted, id, "<nil>", ""},
		{trusted, webTPM, "for another TPM", ""},
		{openbao.Fields{"firmware_roots": x509util.EncodePEM(otherVendor.Certificate)}, id, "", "<nil>"},
		{baostub.Denied(), id, "permission denied", ""},
	} {
		s.Set("auth/tpm/config", tc.config)
		err := verifyDownloadedEKCert(s.Client, tpm.EKCertificate, &remote.Identity{TPM: tc.id})
		baostub.CheckText(t, fmt.Sprint(err), tc.want, tc.unwanted)
	}
}
