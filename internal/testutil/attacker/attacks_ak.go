// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"bytes"
	"context"
	"crypto/elliptic"
	"crypto/x509"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

const (
	threatAK        = "AK unrestricted, exportable, imported, decrypting, wrong curve, scheme or policy, trailing bytes, a client-sent Name"
	threatForeignAK = "another program's restricted AK; a provider's AK swapped by an administrator"
	threatEKAK      = "AK of one TPM with the EK of another; activation answered for another AK"
)

// akTemplateAttack returns an attack that presents an AK generated from a mutated template.
func akTemplateAttack(name, threat string, mutate func(*tpm2.TPMTPublic)) Attack {
	return challengeRequestAttack("ak-shape/"+name, threat, attest.RuleAKShape, func(_ *Scenario, m *attest.ChallengeRequest) error {
		template := attest.AKTemplate()
		mutate(&template)
		ak, err := NewAKFromTemplate(template)
		if err == nil {
			m.AKPublic = ak.Public
		}
		return err
	})
}

func akAttacks() []Attack {
	attributeAttack := func(name string, mutate func(*tpm2.TPMAObject)) Attack {
		return akTemplateAttack(name, threatAK, func(p *tpm2.TPMTPublic) { mutate(&p.ObjectAttributes) })
	}
	eccAttack := func(name string, mutate func(*tpm2.TPMSECCParms)) Attack {
		return akTemplateAttack(name, threatAK, func(p *tpm2.TPMTPublic) {
			if parameters, err := p.Parameters.ECCDetail(); err == nil { // cannot fail for the ECC template
				changed := *parameters
				mutate(&changed)
				p.Parameters = tpm2.NewTPMUPublicParms(tpm2.TPMAlgECC, &changed)
			}
		})
	}
	return []Attack{
		attributeAttack("unrestricted", func(a *tpm2.TPMAObject) { a.Restricted = false }),
		attributeAttack("exportable", func(a *tpm2.TPMAObject) { a.FixedTPM = false }),
		attributeAttack("parent may change", func(a *tpm2.TPMAObject) {
			a.FixedTPM = false
			a.FixedParent = false
		}),
		attributeAttack("imported", func(a *tpm2.TPMAObject) { a.SensitiveDataOrigin = false }),
		attributeAttack("decrypting", func(a *tpm2.TPMAObject) { a.Decrypt = true }),
		attributeAttack("decrypting only", func(a *tpm2.TPMAObject) {
			a.Decrypt = true
			a.SignEncrypt = false
		}),
		attributeAttack("lost at reset", func(a *tpm2.TPMAObject) { a.STClear = true }),
		attributeAttack("without userWithAuth", func(a *tpm2.TPMAObject) { a.UserWithAuth = false }),
		attributeAttack("admin by policy", func(a *tpm2.TPMAObject) { a.AdminWithPolicy = true }),
		attributeAttack("protected by lock-out", func(a *tpm2.TPMAObject) { a.NoDA = false }),
		attributeAttack("encrypted duplication", func(a *tpm2.TPMAObject) { a.EncryptedDuplication = true }),
		akTemplateAttack("without policy", threatForeignAK, func(p *tpm2.TPMTPublic) { p.AuthPolicy = tpm2.TPM2BDigest{} }),
		akTemplateAttack("another policy", threatForeignAK, func(p *tpm2.TPMTPublic) { p.AuthPolicy.Buffer = flipBit(p.AuthPolicy.Buffer, 0) }),
		akTemplateAttack("Name by SHA-384", threatAK, func(p *tpm2.TPMTPublic) { p.NameAlg = tpm2.TPMAlgSHA384 }),
		akTemplateAttack("RSA", threatForeignAK, convertToRSATemplate),
		eccAttack("P-384", func(p *tpm2.TPMSECCParms) { p.CurveID = tpm2.TPMECCNistP384 }),
		eccAttack("P-521", func(p *tpm2.TPMSECCParms) { p.CurveID = tpm2.TPMECCNistP521 }),
		eccAttack("any scheme", withSigningScheme(tpm2.TPMAlgNull, 0)),
		eccAttack("ECDSA with SHA-1", withSigningScheme(tpm2.TPMAlgECDSA, tpm2.TPMAlgSHA1)),
		eccAttack("ECDSA with SHA-384", withSigningScheme(tpm2.TPMAlgECDSA, tpm2.TPMAlgSHA384)),
		eccAttack("ECDAA", withSigningScheme(tpm2.TPMAlgECDAA, tpm2.TPMAlgSHA256)),
	}
}

// withSigningScheme returns a function that sets the signing scheme of an ECC key.
func withSigningScheme(scheme, hash tpm2.TPMAlgID) func(*tpm2.TPMSECCParms) {
	return func(p *tpm2.TPMSECCParms) {
		p.Scheme = tpm2.TPMTECCScheme{Scheme: scheme}
		switch scheme {
		case tpm2.TPMAlgECDSA:
			p.Scheme.Details = tpm2.NewTPMUAsymScheme(scheme, &tpm2.TPMSSigSchemeECDSA{HashAlg: hash})
		case tpm2.TPMAlgECDAA:
			p.Scheme.Details = tpm2.NewTPMUAsymScheme(scheme, &tpm2.TPMSSchemeECDAA{HashAlg: hash})
		}
	}
}

func akEncodingAttacks() []Attack {
	encodingAttack := func(name string, mutate func([]byte) []byte) Attack {
		return challengeRequestAttack("ak-shape/"+name, threatAK, attest.RuleAKShape, func(_ *Scenario, m *attest.ChallengeRequest) error {
			m.AKPublic = mutate(m.AKPublic)
			return nil
		})
	}
	return []Attack{
		encodingAttack("trailing byte", func(b []byte) []byte { return append(b, 0) }),
		encodingAttack("cut", func(b []byte) []byte { return b[:len(b)-1] }),
		encodingAttack("one byte", func(b []byte) []byte { return b[:1] }),
		encodingAttack("zeros", func(b []byte) []byte { return make([]byte, len(b)) }),
		encodingAttack("in a TPM2B", func(b []byte) []byte { return appendTPM2B(nil, b) }),
		encodingAttack("a Name", sha256Name),
		encodingAttack("twice", func(b []byte) []byte { return append(b, b...) }),
		encodingAttack("point off the curve", func(b []byte) []byte { return flipBit(b, -1) }),
		encodingAttack("point at infinity", func(b []byte) []byte { return withPoint(b, make([]byte, 32), make([]byte, 32)) }),
		encodingAttack("coordinate above the prime", func(b []byte) []byte {
			return withPoint(b, bytes.Repeat([]byte{0xff}, 32), b[len(b)-32:])
		}),
		encodingAttack("size of x lies", func(b []byte) []byte {
			b[len(b)-68] = 0xff
			return b
		}),
		challengeRequestAttack("ak-shape/SubjectPublicKeyInfo", threatAK, attest.RuleAKShape, func(s *Scenario, m *attest.ChallengeRequest) (err error) {
			m.AKPublic, err = x509.MarshalPKIXPublicKey(s.Host.AK.Key.Public())
			return err
		}),
	}
}

func ekAKBindingAttacks() []Attack {
	return []Attack{
		{Name: "ek-ak/EK of another TPM", Threat: threatEKAK, Rule: attest.RuleEKAK, Prepare: prepareStolenEK},
		{Name: "ek-ak/EK of another TPM, its AK too", Threat: threatEKAK, Rule: attest.RuleSignature, Prepare: prepareStolenEKAndAK},
		{Name: "ek-ak/AK of another TPM", Threat: threatEKAK, Rule: attest.RuleSignature, Prepare: prepareStolenAK},
		{Name: "ek-ak/answered for another AK", Threat: threatEKAK, Rule: attest.RuleSignature, Prepare: prepareSwappedAK},
		{Name: "tpm-taken/second EK, pinned AK", Threat: "one TPM, two EKs, two names", Rule: attest.RuleTPMTaken, Pinned: true, Prepare: prepareSharedAK},
		guessedSecretAttack("zeros", make([]byte, attest.SecretSize)),
		guessedSecretAttack("too short", []byte{0}),
	}
}

// convertToRSATemplate turns p into the template of a restricted RSA-2048 signing key.
func convertToRSATemplate(p *tpm2.TPMTPublic) {
	p.Type = tpm2.TPMAlgRSA
	p.Parameters = tpm2.NewTPMUPublicParms(tpm2.TPMAlgRSA, &tpm2.TPMSRSAParms{
		Symmetric: tpm2.TPMTSymDefObject{Algorithm: tpm2.TPMAlgNull},
		Scheme: tpm2.TPMTRSAScheme{
			Scheme:  tpm2.TPMAlgRSASSA,
			Details: tpm2.NewTPMUAsymScheme(tpm2.TPMAlgRSASSA, &tpm2.TPMSSigSchemeRSASSA{HashAlg: tpm2.TPMAlgSHA256}),
		},
		KeyBits: 2048,
	})
}

// withPoint returns a copy of a marshaled P-256 TPMT_PUBLIC in which the point is replaced by (x,
// y).
func withPoint(public, x, y []byte) []byte {
	size := (elliptic.P256().Params().BitSize + 7) / 8
	return appendTPM2B(appendTPM2B(bytes.Clone(public[:len(public)-2*(2+size)]), x), y)
}

// guessedSecretAttack returns an attack in which the host quotes a guessed secret instead of the
// one in the challenge.
func guessedSecretAttack(name string, secret []byte) Attack {
	return loginAttack("ek-ak/secret guessed: "+name, threatEKAK, attest.RuleFreshness, func(_ *Scenario, l *Login) { l.Secret = secret }).withFirstLoginRule(attest.RuleEKAK)
}

// prepareStolenEK prepares a login in which an unenrolled TPM presents the host's public EK
// certificate together with its own AK.
func prepareStolenEK(_ context.Context, s *Scenario) (Attempt, error) {
	impostor := s.Stranger.Clone()
	impostor.EKCertificate = s.Host.EKCertificate
	impostor.Intermediates = s.Host.Intermediates
	return s.loginAttempt(impostor, s.newLogin(func(l *Login) { l.Secret = make([]byte, attest.SecretSize) })), nil
}

// prepareStolenEKAndAK prepares a login that presents the host's EK and AK, but is signed by the AK
// of an unenrolled TPM.
func prepareStolenEKAndAK(_ context.Context, s *Scenario) (Attempt, error) {
	impostor := s.Host.Clone()
	impostor.AK.Key = s.Stranger.AK.Key
	return s.loginAttempt(impostor, s.newLogin(func(l *Login) { l.Secret = make([]byte, attest.SecretSize) })), nil
}

// prepareStolenAK prepares a login in which an enrolled host presents its own EK and the AK of
// another host.
func prepareStolenAK(_ context.Context, s *Scenario) (Attempt, error) {
	impostor := s.Second.Clone()
	impostor.AK.Public = s.Host.AK.Public
	return s.loginAttempt(impostor, s.newLogin()), nil
}

// prepareSwappedAK requests a challenge for one AK and signs the login with a different AK.
func prepareSwappedAK(ctx context.Context, s *Scenario) (Attempt, error) {
	impostor := s.Host.Clone()
	if err := impostor.NewAK(); err != nil {
		return nil, err
	}
	c, err := s.Host.Challenge(ctx, s.Server, s.Role)
	if err != nil {
		return nil, err
	}
	l := s.newLogin()
	if c.Kind == attest.KindActivate {
		if l.Secret, err = s.Host.Activate(c.Credential); err != nil {
			return nil, err
		}
	}
	m, err := impostor.Answer(c, l)
	return s.sendAttempt(m), err
}

// prepareSharedAK prepares a login by a machine that has two enrolled EKs. The server has pinned
// the AK to the first EK, but the machine presents that AK with the second EK.
func prepareSharedAK(_ context.Context, s *Scenario) (Attempt, error) {
	tpm := s.Second.Clone()
	tpm.AK = s.Host.AK
	return s.loginAttempt(tpm, s.newLogin()), nil
}
