// SPDX-License-Identifier: Apache-2.0

package verify

import (
	"bytes"
	"crypto/subtle"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// checkCertify judges the keys that the host says are in its TPM: each one has a
// TPM2_Certify by this AK, over this challenge, of the Name that a key of our
// template with that point has. Every mistake is refused with rule key.
func checkCertify(m *attest.LoginRequest, c Challenge) error {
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

// certifyInfo is what a TPM says in a TPMS_ATTEST of type TPM_ST_ATTEST_CERTIFY.
type certifyInfo struct {
	signer, extraData, name []byte
}

// parseCertify reads a TPMS_ATTEST that holds a TPMS_CERTIFY_INFO (TPM 2.0 Part 2,
// 10.12.12 and 10.12.3).
func parseCertify(raw []byte) (*certifyInfo, bool) {
	p := parser{rest: raw}
	tpmGenerated := p.uint32() == uint32(tpm2.TPMGeneratedValue)
	isCertify := p.uint16() == uint16(tpm2.TPMSTAttestCertify)
	c := &certifyInfo{signer: p.tpm2b(2 + 64), extraData: p.tpm2b(2 + 64)}
	p.take(8 + 4 + 4) // clock, resetCount, restartCount
	p.yesNo()
	p.take(8) // firmwareVersion
	c.name = p.tpm2b(2 + 64)
	p.tpm2b(2 + 64) // qualifiedName: where the key's parent is does not matter
	return c, p.done() && tpmGenerated && isCertify
}

// ResidentKeys reports which keys of an accepted login are proven to be in the
// TPM.
func ResidentKeys(m *attest.LoginRequest) []bool {
	resident := make([]bool, len(m.Keys))
	for i, c := range m.Certify {
		resident[i] = c != nil
	}
	return resident
}
