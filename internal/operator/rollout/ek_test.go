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
		"not admitted":           {change: func(r *testRun) { r.host.TPM = webTPM }, want: "has no EK certificate", unwanted: "[set-ek]"},
		"admitted in the file":   {change: admitInFile, want: "[set-ek][join]"},
		"admitted in the record": {change: admitInRecord, want: "[set-ek][join]"},
		"file admits another TPM": {change: func(r *testRun) {
			admitInFile(r)
			r.host.TPM = "other"
		}, want: "has no EK certificate", unwanted: "[set-ek]"},
		"record admits another TPM": {change: func(r *testRun) {
			admitInRecord(r)
			r.host.TPM = "other"
			r.identity.TPM = "other"
		}, want: "has no EK certificate", unwanted: "[set-ek]"},
		"configured already": {change: func(r *testRun) {
			admitInFile(r)
			r.identity.CertificateMissing = false
		}, want: "[join]", unwanted: "[set-ek]"},
		"configured without admission": {change: func(r *testRun) { r.identity.CertificateMissing = false }, want: "does not admit", unwanted: "[join]"},
		"certified":                    {change: func(r *testRun) { r.identity.EKCertificate = []byte{1} }, want: "[join]", unwanted: "[set-ek]"},
		"download is not confirmed": {change: func(r *testRun) {
			r.identity.Manufacturer = "AMD"
			r.applier.Downloads = map[string]string{"web": "another URL"}
			r.Client.Fail(context.Canceled) // no request can leave this machine
		}, want: "was not confirmed", unwanted: "[set-ek]"},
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
		{config: trusted, id: id, want: "<nil>"},
		{config: trusted, id: webTPM, want: "for another TPM"},
		{config: openbao.Fields{"firmware_roots": x509util.EncodePEM(otherVendor.Certificate)}, id: id, unwanted: "<nil>"},
		{config: baostub.Denied(), id: id, want: "permission denied"},
	} {
		s.Set("auth/tpm/config", tc.config)
		err := verifyDownloadedEKCert(s.Client, tpm.EKCertificate, &remote.Identity{TPM: tc.id})
		baostub.CheckText(t, fmt.Sprint(err), tc.want, tc.unwanted)
	}
}
