// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"bytes"
	"crypto/x509"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

const threatKey = "key claimed resident that this AK did not certify over this challenge, or with wrong attributes or Name"

// residentKeyAttack returns an attack in which the host claims that a key resides in its TPM.
// mutateTemplate changes the key's template, and mutateLogin changes what the host reports about
// the key. Either may be nil.
func residentKeyAttack(name string, mutateTemplate func(*tpm2.TPMTPublic), mutateLogin func(*Scenario, *Login, *Key) error) Attack {
	a := Attack{Name: "key/" + name, Threat: threatKey, Rule: attest.RuleKey}
	return withMutatedLogin(a, func(s *Scenario, l *Login) error {
		k, err := NewKey(mutateTemplate)
		if err != nil {
			return err
		}
		l.Resident = []*Key{k}
		if mutateLogin == nil {
			return nil
		}
		return mutateLogin(s, l, k)
	})
}

func keyAttacks() []Attack {
	attributeAttack := func(name string, mutate func(*tpm2.TPMAObject)) Attack {
		return residentKeyAttack(name, func(p *tpm2.TPMTPublic) { mutate(&p.ObjectAttributes) }, nil)
	}
	return []Attack{
		attributeAttack("exportable", func(a *tpm2.TPMAObject) {
			a.FixedTPM = false
			a.FixedParent = false
		}),
		attributeAttack("imported", func(a *tpm2.TPMAObject) { a.SensitiveDataOrigin = false }),
		attributeAttack("restricted", func(a *tpm2.TPMAObject) { a.Restricted = true }),
		attributeAttack("decrypting", func(a *tpm2.TPMAObject) { a.Decrypt = true }),
		residentKeyAttack("with a policy", func(p *tpm2.TPMTPublic) { p.AuthPolicy.Buffer = make([]byte, 32) }, nil),
		residentKeyAttack("on P-384", func(p *tpm2.TPMTPublic) {
			*p = attest.KeyTemplate()
			p.Parameters = tpm2.NewTPMUPublicParms(tpm2.TPMAlgECC, &tpm2.TPMSECCParms{
				Symmetric: tpm2.TPMTSymDefObject{Algorithm: tpm2.TPMAlgNull},
				Scheme:    tpm2.TPMTECCScheme{Scheme: tpm2.TPMAlgNull},
				CurveID:   tpm2.TPMECCNistP384,
				KDF:       tpm2.TPMTKDFScheme{Scheme: tpm2.TPMAlgNull},
			})
		}, nil),
		residentKeyAttack("in software, another certified", nil, func(_ *Scenario, _ *Login, k *Key) error {
			softwareKey, err := P256.Generate()
			if err == nil {
				k.SPKI, err = x509.MarshalPKIXPublicKey(softwareKey.Public())
			}
			return err
		}),
		residentKeyAttack("not a key", nil, func(_ *Scenario, _ *Login, k *Key) error {
			k.SPKI = []byte{1}
			return nil
		}),
		residentKeyAttack("followed by a byte", nil, func(_ *Scenario, _ *Login, k *Key) error {
			k.SPKI = append(k.SPKI, 0)
			return nil
		}),
		residentKeyAttack("RSA", nil, func(_ *Scenario, _ *Login, k *Key) error {
			// Use 1024 bits, because an encoded 2048-bit key would exceed attest.MaxKey.
			public, err := RandomRSAPublicKey(1024, 65537)
			if err == nil {
				k.SPKI, err = x509.MarshalPKIXPublicKey(public)
			}
			return err
		}),
	}
}

func certificationAttacks() []Attack {
	attestationAttack := func(name string, mutate func(*Attestation)) Attack {
		return residentKeyAttack(name, nil, func(_ *Scenario, l *Login, _ *Key) error {
			l.Certify = mutate
			return nil
		})
	}
	bindingAttack := func(name string, mutate func(*attest.Binding)) Attack {
		return residentKeyAttack(name, nil, func(_ *Scenario, l *Login, _ *Key) error {
			l.CertifyBinding = mutate
			return nil
		})
	}
	messageAttack := func(name string, mutate func(*attest.Certification)) Attack {
		return residentKeyAttack(name, nil, func(_ *Scenario, l *Login, _ *Key) error {
			l.Message = func(m *attest.LoginRequest) { mutate(m.Certify[0]) }
			return nil
		})
	}
	return []Attack{
		residentKeyAttack("certified by another TPM", nil, func(s *Scenario, l *Login, _ *Key) error {
			l.Message = func(m *attest.LoginRequest) { m.Certify[0].Signature, _ = s.Second.AK.Sign(m.Certify[0].Info) }
			return nil
		}),
		residentKeyAttack("certification exchanged", nil, func(_ *Scenario, l *Login, _ *Key) error {
			secondKey, err := NewKey(nil)
			l.Resident = append(l.Resident, secondKey)
			l.Message = func(m *attest.LoginRequest) { m.Certify[0], m.Certify[1] = m.Certify[1], m.Certify[0] }
			return err
		}),
		residentKeyAttack("the quote as certification", nil, func(_ *Scenario, l *Login, _ *Key) error {
			l.Message = func(m *attest.LoginRequest) {
				m.Certify[0] = &attest.Certification{Info: m.Quote, Signature: m.Signature}
			}
			return nil
		}),
		messageAttack("info bent", func(c *attest.Certification) { c.Info = flipBit(c.Info, -1) }),
		messageAttack("signature bent", func(c *attest.Certification) { c.Signature = flipBit(c.Signature, -1) }),
		messageAttack("one byte each", func(c *attest.Certification) {
			c.Info = []byte{0}
			c.Signature = []byte{0}
		}),
		attestationAttack("magic of a software key", func(a *Attestation) { a.Magic = 0 }),
		attestationAttack("creation", func(a *Attestation) { a.Type = uint16(tpm2.TPMSTAttestCreation) }),
		attestationAttack("quote that says certify", func(a *Attestation) { a.Attested = nil }),
		attestationAttack("trailing byte", func(a *Attestation) { a.Trailing = []byte{0} }),
		attestationAttack("signer elsewhere", func(a *Attestation) { a.Signer = flipBit(a.Signer, -1) }),
		attestationAttack("no extraData", func(a *Attestation) { a.ExtraData = nil }),
		attestationAttack("extraData bent", func(a *Attestation) { a.ExtraData = flipBit(a.ExtraData, 0) }),
		attestationAttack("Name bent", func(a *Attestation) { a.Attested = flipBit(a.Attested, 10) }),
		attestationAttack("no Name", func(a *Attestation) { a.Attested = make([]byte, 4) }),
		bindingAttack("over another challenge", func(b *attest.Binding) { b.Secret = bytes.Repeat([]byte{1}, attest.SecretSize) }),
		bindingAttack("for another server", func(b *attest.Binding) { b.Audience = "https://evil.example:8200||auth/tpm" }),
		bindingAttack("for the other kind", func(b *attest.Binding) { b.Kind += "?" }),
	}
}
