// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/shared/ekexpiry"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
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

func TestEKRefusalHintsDependOnExpiry(t *testing.T) {
	const hostHint = "the host's own hint"
	root := must.Get(attacker.NewVendor(attacker.P256))(t)
	otherRoot := must.Get(attacker.NewVendor(attacker.P256))(t)
	expiredCA := must.Get(root.Intermediate(attacker.P256, func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) }))(t)
	s := baostub.Start(t)
	s.Set("auth/tpm/config", openbao.Fields{
		"firmware_roots":   x509util.EncodePEM(root.Certificate),
		"ek_intermediates": x509util.EncodePEM(expiredCA.Certificate),
	})
	for name, tc := range map[string]struct {
		issuer           *attacker.Vendor
		wantJoinHint     string
		suggestsAddingCA bool
	}{
		"expired CA": {issuer: expiredCA, wantJoinHint: ekexpiry.Hint},
		"unknown CA": {issuer: otherRoot, wantJoinHint: hostHint, suggestsAddingCA: true},
	} {
		t.Run(name, func(t *testing.T) {
			identity := &remote.Identity{EKCertificate: must.Get(attacker.NewTPM(tc.issuer, attacker.P256))(t).EKCertificate}

			err := verifyDownloadedEKCert(s.Client, identity.EKCertificate, identity)
			if err == nil || strings.Contains(errhint.Of(err), "ek_intermediates") != tc.suggestsAddingCA {
				t.Errorf("after a download: got %v, with the hint %q", err, errhint.Of(err))
			}

			err = errhint.Errorf(hostHint, "%w", &remote.Error{Message: "refused: " + string(attest.RuleEKCertificate)})
			explainEKRefusal(s.Client, identity, err)
			if hint := errhint.Of(err); hint != tc.wantJoinHint {
				t.Errorf("after a join: got the hint %q, want %q", hint, tc.wantJoinHint)
			}
		})
	}
}
