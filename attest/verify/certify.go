// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"bytes"
	"crypto/subtle"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// checkKeyCertifications verifies the TPM2_Certify proof of each key that the host claims to hold in its TPM.
// For each key that has a certification, it checks, in order, that:
//
//   - the key is a canonically encoded P-256 key
//   - the AK signed the certification
//   - the signed data is a complete, TPM-generated certify structure
//   - the signer is the AK as a primary key of the endorsement hierarchy
//   - extraData binds the certification to this challenge, audience and key
//   - the certified Name is that of this key with the template [attest.KeyTemplate]
//
// All errors are refusals with rule key.
func checkKeyCertifications(m *attest.LoginRequest, c Challenge) error {
	for i, certification := range m.Certify {
		if certification == nil {
			continue
		}
		name, err := attest.KeyName(m.Keys[i])
		if err != nil {
			return err
		}
		if checkSignature(certification.Info, certification.Signature, c.AK) != nil {
			return attest.Refuse(attest.RuleKey, "certification of key %d is not signed by the attestation key", i+1)
		}
		info, ok := parseCertify(certification.Info)
		want := attest.CertifyBinding(loginBinding(m, c), m.Keys[i])
		switch {
		case !ok:
			return attest.Refuse(attest.RuleKey, "certification of key %d was not made by a TPM", i+1)
		case !bytes.Equal(info.signer, c.AK.QualifiedName()):
			return attest.Refuse(attest.RuleKey, "certification of key %d is by an attestation key of another hierarchy", i+1)
		case subtle.ConstantTimeCompare(want[:], info.extraData) != 1:
			return attest.Refuse(attest.RuleKey, "certification of key %d does not match this challenge", i+1)
		case !bytes.Equal(info.name, name):
			return attest.Refuse(attest.RuleKey, "key %d is not in the TPM, or has other attributes", i+1)
		}
	}
	return nil
}

// certifyInfo holds the relevant fields of a TPMS_ATTEST of type TPM_ST_ATTEST_CERTIFY.
type certifyInfo struct {
	signer, extraData, name []byte
}

// parseCertify parses a TPMS_ATTEST that contains a TPMS_CERTIFY_INFO (TPM 2.0 Part 2, 10.12.12 and
// 10.12.3). It reports whether raw is well-formed and has the right magic number and type.
func parseCertify(raw []byte) (*certifyInfo, bool) {
	p := parser{rest: raw}
	tpmGenerated := p.uint32() == uint32(tpm2.TPMGeneratedValue)
	isCertify := p.uint16() == uint16(tpm2.TPMSTAttestCertify)
	c := &certifyInfo{signer: p.tpm2b(2 + 64), extraData: p.tpm2b(2 + 64)}
	p.take(8 + 4 + 4) // skip clock, resetCount and restartCount
	p.yesNo()
	p.take(8) // skip firmwareVersion
	c.name = p.tpm2b(2 + 64)
	p.tpm2b(2 + 64) // skip qualifiedName: the key's parent is irrelevant
	return c, p.done() && tpmGenerated && isCertify
}

// ResidentKeys reports, for each element of m.Keys, whether the key is proven to reside in the TPM.
// It verifies nothing itself, so [Login] must already have accepted m.
func ResidentKeys(m *attest.LoginRequest) []bool {
	resident := make([]bool, len(m.Keys))
	for i, c := range m.Certify {
		resident[i] = c != nil
	}
	return resident
}
