// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"time"

	"funlab.casa/omen/attest"
)

const (
	threatEK            = "EK certificate self-signed, expired, without TCG EKU, a CA, key differs; malformed DER"
	threatChain         = "EK certificate's chain too long, broken, or not to a believed root"
	threatWeakEK        = "weak or ROCA modulus, exponent other than 65537, point off the curve"
	threatUncertifiedEK = "ek_public that is a software key"
)

// ekCertificateAttack returns an attack that replaces the host's EK certificate with the result of
// certify.
func ekCertificateAttack(name, threat string, rule attest.Rule, certify func(*Scenario) ([]byte, error)) Attack {
	return challengeRequestAttack(name, threat, rule, func(s *Scenario, m *attest.ChallengeRequest) (err error) {
		m.EKCertificate, err = certify(s)
		return err
	})
}

func ekCertificateAttacks() []Attack {
	templateAttack := func(name string, mutate func(*x509.Certificate)) Attack {
		return ekCertificateAttack("ek-certificate/"+name, threatEK, attest.RuleEKCertificate, func(s *Scenario) ([]byte, error) {
			return s.Vendor.Certify(s.Host.EK.Public(), mutate)
		})
	}
	derAttack := func(name string, mutate func([]byte) []byte) Attack {
		return ekCertificateAttack("ek-certificate/"+name, threatEK, attest.RuleEKCertificate, func(s *Scenario) ([]byte, error) {
			return mutate(bytes.Clone(s.Host.EKCertificate)), nil
		})
	}
	reencodeAttack := func(name string, encode func([]byte) ([]byte, error)) Attack {
		return ekCertificateAttack("ek-certificate/"+name, threatEK, attest.RuleEKCertificate, func(s *Scenario) ([]byte, error) {
			return encode(s.Host.EKCertificate)
		})
	}
	tbsAttack := func(name string, mutate func(*TBSCertificate)) Attack {
		return ekCertificateAttack("ek-certificate/"+name, threatEK, attest.RuleEKCertificate, func(s *Scenario) ([]byte, error) {
			return s.Vendor.CertifyRaw(s.Host.EK.Public(), mutate)
		})
	}
	return []Attack{
		ekCertificateAttack("ek-certificate/self-signed", threatEK, attest.RuleEKCertificate, func(s *Scenario) ([]byte, error) { return SelfSign(s.Host.EK) }),
		templateAttack("expired", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) }),
		templateAttack("not yet valid", func(c *x509.Certificate) { c.NotBefore = time.Now().Add(time.Hour) }),
		templateAttack("without TCG EKU", func(c *x509.Certificate) { c.UnknownExtKeyUsage = nil }),
		templateAttack("of a web server", func(c *x509.Certificate) {
			c.UnknownExtKeyUsage = nil
			c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
		}),
		templateAttack("a CA", func(c *x509.Certificate) {
			c.IsCA = true
			c.KeyUsage |= x509.KeyUsageCertSign
		}),
		templateAttack("without subjectAltName", func(c *x509.Certificate) { c.ExtraExtensions = nil }),
		templateAttack("key usage of a signature", func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageDigitalSignature }),
		templateAttack("unknown critical extension", func(c *x509.Certificate) {
			c.ExtraExtensions = append(c.ExtraExtensions, pkix.Extension{
				Id: asn1.ObjectIdentifier{1, 2, 3}, Critical: true, Value: []byte{5, 0},
			})
		}),
		tbsAttack("version 1", func(c *TBSCertificate) {
			c.Version = 0
			c.Extensions = nil
		}),
		tbsAttack("extension twice", func(c *TBSCertificate) { c.Extensions = append(c.Extensions, c.Extensions[0]) }),
		reencodeAttack("signature moved by a bit", AddUnusedBit),
		reencodeAttack("something behind the signature", AppendAfterSignature),
		derAttack("signature bent", func(b []byte) []byte { return flipBit(b, -1) }),
		derAttack("serial bent", func(b []byte) []byte { return flipBit(b, 20) }),
		derAttack("cut", func(b []byte) []byte { return b[:len(b)-1] }),
		derAttack("length that lies", func([]byte) []byte { return []byte{0x30, 0x82, 0xff, 0xff, 0x02} }),
		derAttack("indefinite length", func([]byte) []byte { return []byte{0x30, 0x80} }),
		derAttack("deep nesting", func([]byte) []byte { return bytes.Repeat([]byte{0x30, 0x80}, 2000) }),
		derAttack("zeros", func(b []byte) []byte { return make([]byte, len(b)) }),
		derAttack("PEM", func(b []byte) []byte { return []byte("-----BEGIN CERTIFICATE-----\n" + string(b)) }),
		derAttack("NV header that lies", func([]byte) []byte { return []byte{0x10, 0x01, 0x00, 0xff, 0xff, 0x30} }),
		{Name: "ek-certificate/of another TPM", Threat: threatEKAK, Rule: attest.RuleEKAK, Prepare: prepareStolenCertificate},
	}
}

// prepareStolenCertificate prepares a login in which the host presents another host's EK
// certificate.
func prepareStolenCertificate(_ context.Context, s *Scenario) (Attempt, error) {
	impostor := s.Host.Clone()
	impostor.EKCertificate = s.Second.EKCertificate
	return s.loginAttempt(impostor, s.newLogin(func(l *Login) { l.Secret = make([]byte, attest.SecretSize) })), nil
}

func chainAttacks() []Attack {
	issuerAttack := func(name string, issuer func(*Scenario) (*Vendor, error), intermediates func(*Vendor) [][]byte) Attack {
		return challengeRequestAttack("ek-certificate/"+name, threatChain, attest.RuleEKCertificate, func(s *Scenario, m *attest.ChallengeRequest) error {
			v, err := issuer(s)
			if err != nil {
				return err
			}
			m.EKCertificate, err = v.Certify(s.Host.EK.Public())
			m.Intermediates = intermediates(v)
			return err
		})
	}
	noIntermediates := func(*Vendor) [][]byte { return nil }
	issuerOnly := func(v *Vendor) [][]byte { return [][]byte{v.Certificate.Raw} }
	unknownRoot := func(*Scenario) (*Vendor, error) { return NewVendor(P256) }
	intermediate := func(options ...CertificateOption) func(*Scenario) (*Vendor, error) {
		return func(s *Scenario) (*Vendor, error) { return s.Vendor.Intermediate(P256, options...) }
	}
	return []Attack{
		issuerAttack("of an unknown root", unknownRoot, noIntermediates),
		issuerAttack("of an unknown root that is sent", unknownRoot, issuerOnly),
		issuerAttack("of a root with a believed one's name", func(s *Scenario) (*Vendor, error) { return s.Vendor.Impostor() }, noIntermediates),
		issuerAttack("of such a root that is sent", func(s *Scenario) (*Vendor, error) { return s.Vendor.Impostor() }, issuerOnly),
		issuerAttack("intermediate missing", intermediate(), noIntermediates),
		issuerAttack("intermediate expired", intermediate(func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) }), (*Vendor).Chain),
		issuerAttack("intermediate no CA", intermediate(func(c *x509.Certificate) {
			c.IsCA = false
			c.KeyUsage = x509.KeyUsageDigitalSignature
		}), (*Vendor).Chain),
		issuerAttack("intermediate may not certify", intermediate(func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageCRLSign }), (*Vendor).Chain),
		issuerAttack("path longer than allowed", func(s *Scenario) (*Vendor, error) {
			v, err := s.Vendor.Intermediate(P256, func(c *x509.Certificate) { c.MaxPathLenZero = true })
			if err != nil {
				return nil, err
			}
			return v.Intermediate(P256)
		}, (*Vendor).Chain),
		issuerAttack("issued by another EK", func(s *Scenario) (*Vendor, error) { return IssuedBy(s.Second.EKCertificate, s.Second.EK, s.Vendor) }, issuerOnly),
		issuerAttack("intermediate weak", func(s *Scenario) (*Vendor, error) {
			key, err := rsa.GenerateKey(rand.Reader, 1024) //nolint:gosec // the attack needs a weak key
			if err != nil {
				return nil, err
			}
			return newVendorWithKey(key, s.Vendor, nil)
		}, (*Vendor).Chain),
		issuerAttack("intermediate malformed", intermediate(), func(v *Vendor) [][]byte { return [][]byte{v.Certificate.Raw, {0x30, 1}} }),
		issuerAttack("intermediate cut", intermediate(), func(v *Vendor) [][]byte { return [][]byte{v.Certificate.Raw[:100]} }),
	}
}

// Generators of public keys that a server must not accept as an EK.
var (
	newExponent3Key = func() (crypto.PublicKey, error) { return RandomRSAPublicKey(2048, 3) }
	newRSA1024Key   = func() (crypto.PublicKey, error) { return RandomRSAPublicKey(1024, 65537) }
	newRSA3072Key   = func() (crypto.PublicKey, error) { return RandomRSAPublicKey(3072, 65537) }
	newROCAKey      = func() (crypto.PublicKey, error) { return ROCAKey() }
	newP521Key      = func() (crypto.PublicKey, error) { return newECDSAPublicKey(elliptic.P521()) }
	newP224Key      = func() (crypto.PublicKey, error) { return newECDSAPublicKey(elliptic.P224()) }
	newEd25519Key   = func() (crypto.PublicKey, error) {
		public, _, err := ed25519.GenerateKey(rand.Reader)
		return public, err
	}
)

func newECDSAPublicKey(c elliptic.Curve) (crypto.PublicKey, error) {
	key, err := ecdsa.GenerateKey(c, rand.Reader)
	if err != nil {
		return nil, err
	}
	return key.Public(), nil
}

func weakEKAttacks() []Attack {
	weakKeyAttack := func(name string, newKey func() (crypto.PublicKey, error)) Attack {
		return ekCertificateAttack("ek-weak/"+name, threatWeakEK, attest.RuleEKWeak, func(s *Scenario) ([]byte, error) {
			public, err := newKey()
			if err != nil {
				return nil, err
			}
			return s.Vendor.Certify(public)
		})
	}
	return []Attack{
		weakKeyAttack("exponent 3", newExponent3Key), weakKeyAttack("RSA-1024", newRSA1024Key), weakKeyAttack("RSA-3072", newRSA3072Key), weakKeyAttack("ROCA", newROCAKey), weakKeyAttack("P-521", newP521Key), weakKeyAttack("P-224", newP224Key),
		// The EK Credential Profile has no Ed25519 keys, so the server may reject the certificate
		// before it checks the key.
		weakKeyAttack("Ed25519", newEd25519Key).withAlternativeRules(attest.RuleEKCertificate),
		ekCertificateAttack("ek-weak/off the curve", threatWeakEK, attest.RuleEKWeak, func(s *Scenario) ([]byte, error) {
			spki, err := OffCurve()
			if err != nil {
				return nil, err
			}
			public, err := newECDSAPublicKey(elliptic.P256())
			if err != nil {
				return nil, err
			}
			return s.Vendor.CertifyRaw(public, func(c *TBSCertificate) { c.PublicKey = asn1.RawValue{FullBytes: spki} })
		}).withAlternativeRules(attest.RuleEKCertificate), // parsing the certificate may fail first
	}
}

func uncertifiedEKAttacks() []Attack {
	publicKeyAttack := func(name string, rule attest.Rule, spki func(*Scenario) ([]byte, error)) Attack {
		return challengeRequestAttack("ek_public/"+name, threatUncertifiedEK, rule, func(s *Scenario, m *attest.ChallengeRequest) (err error) {
			m.EKCertificate = nil
			m.Intermediates = nil
			m.EKPublic, err = spki(s)
			return err
		})
	}
	weakKeyAttack := func(name string, newKey func() (crypto.PublicKey, error)) Attack {
		return publicKeyAttack(name, attest.RuleEKWeak, func(*Scenario) ([]byte, error) {
			public, err := newKey()
			if err != nil {
				return nil, err
			}
			return x509.MarshalPKIXPublicKey(public)
		}).withAlternativeRules(attest.RuleEKCertificate) // the role may require an EK certificate
	}
	// malformedKeyAttack sends an EK public key that cannot be parsed.
	malformedKeyAttack := func(name string, spki func() ([]byte, error)) Attack {
		return publicKeyAttack(name, attest.RuleSyntax, func(*Scenario) ([]byte, error) { return spki() }).withAlternativeRules(attest.RuleEKWeak, attest.RuleEKCertificate)
	}
	uncertifiedLoginAttack := func(name string, selectTPM func(*Scenario) *TPM) Attack {
		return Attack{Name: "ek_public/" + name, Threat: threatUncertifiedEK, Rule: attest.RuleEKCertificate, Prepare: func(_ context.Context, s *Scenario) (Attempt, error) {
			return s.loginAttempt(selectTPM(s), s.newLogin()), nil
		}}
	}
	return []Attack{
		uncertifiedLoginAttack("software key", func(s *Scenario) *TPM { return s.Stranger.WithoutCertificate() }),
		uncertifiedLoginAttack("host's own, certificate left out", func(s *Scenario) *TPM { return s.Host.WithoutCertificate() }),
		weakKeyAttack("exponent 3", newExponent3Key), weakKeyAttack("RSA-1024", newRSA1024Key), weakKeyAttack("RSA-3072", newRSA3072Key), weakKeyAttack("ROCA", newROCAKey), weakKeyAttack("P-521", newP521Key), weakKeyAttack("Ed25519", newEd25519Key),
		malformedKeyAttack("off the curve", OffCurve),
		malformedKeyAttack("not DER", func() ([]byte, error) { return []byte("not DER"), nil }),
		malformedKeyAttack("zeros", func() ([]byte, error) { return make([]byte, 91), nil }),
		challengeRequestAttack("ek_public/trailing byte", threatUncertifiedEK, attest.RuleSyntax, func(s *Scenario, m *attest.ChallengeRequest) error {
			spki, err := s.Host.EKPublic()
			m.EKCertificate = nil
			m.Intermediates = nil
			m.EKPublic = append(spki, 0)
			return err
		}).withAlternativeRules(attest.RuleEKWeak, attest.RuleEKCertificate),
		challengeRequestAttack("ek_public/beside a certificate", threatUncertifiedEK, attest.RuleSyntax, func(s *Scenario, m *attest.ChallengeRequest) (err error) {
			m.EKPublic, err = s.Second.EKPublic()
			return err
		}),
	}
}
