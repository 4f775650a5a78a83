// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

const (
	threatQuote            = "magic not TPM_GENERATED; a Certify or Creation sent as a Quote; sizes that lie"
	threatOwnerHierarchyAK = "AK in the owner hierarchy (its counters are obfuscated, so clones hide)"
	threatSelection        = "PCR selection empty, smaller, larger, another bank, listed twice"
)

func signatureAttacks() []Attack {
	messageAttack := func(name string, mutate func(*attest.LoginRequest)) Attack {
		return loginRequestAttack("signature/"+name, threatSignature, attest.RuleSignature, mutate)
	}
	setAlgorithm := func(id tpm2.TPMAlgID) func(*attest.LoginRequest) {
		return func(m *attest.LoginRequest) { binary.BigEndian.PutUint16(m.Signature, uint16(id)) }
	}
	setHash := func(id tpm2.TPMAlgID) func(*attest.LoginRequest) {
		return func(m *attest.LoginRequest) { binary.BigEndian.PutUint16(m.Signature[2:], uint16(id)) }
	}
	signerAttack := func(name string, sign func(*Scenario, []byte) ([]byte, error)) Attack {
		return loginAttack("signature/"+name, threatSignature, attest.RuleSignature, func(s *Scenario, l *Login) {
			l.Sign = func(raw []byte) ([]byte, error) { return sign(s, raw) }
		})
	}
	return []Attack{
		messageAttack("last bit bent", func(m *attest.LoginRequest) { m.Signature = flipBit(m.Signature, -1) }),
		messageAttack("first bit of r bent", func(m *attest.LoginRequest) { m.Signature = flipBit(m.Signature, 6) }),
		messageAttack("quote's last bit bent", func(m *attest.LoginRequest) { m.Quote = flipBit(m.Quote, -1) }),
		messageAttack("quote's clock bent", func(m *attest.LoginRequest) { m.Quote = flipBit(m.Quote, 80) }),
		messageAttack("says RSASSA", setAlgorithm(tpm2.TPMAlgRSASSA)),
		messageAttack("says HMAC", setAlgorithm(tpm2.TPMAlgHMAC)),
		messageAttack("says no algorithm", setAlgorithm(tpm2.TPMAlgNull)),
		messageAttack("says SHA-1", setHash(tpm2.TPMAlgSHA1)),
		messageAttack("says SHA-384", setHash(tpm2.TPMAlgSHA384)),
		messageAttack("cut", func(m *attest.LoginRequest) { m.Signature = m.Signature[:20] }),
		messageAttack("trailing byte", func(m *attest.LoginRequest) { m.Signature = append(m.Signature, 0) }),
		messageAttack("r is zero", func(m *attest.LoginRequest) { clear(m.Signature[6:38]) }),
		messageAttack("r and s are zero", func(m *attest.LoginRequest) {
			clear(m.Signature[6:38])
			clear(m.Signature[40:])
		}),
		messageAttack("r is the curve's order", func(m *attest.LoginRequest) { copy(m.Signature[6:38], p256Order) }),
		messageAttack("without r", func(m *attest.LoginRequest) { m.Signature = []byte{0, 0x18, 0, 0x0b, 0, 0, 0, 1, 1} }),
		messageAttack("long r", func(m *attest.LoginRequest) {
			m.Signature = append([]byte{0, 0x18, 0, 0x0b, 0, 33, 0}, m.Signature[6:]...)
		}),
		messageAttack("r and s exchanged", func(m *attest.LoginRequest) {
			m.Signature = marshalSignature(tpm2.TPMAlgECDSA, tpm2.TPMAlgSHA256, m.Signature[40:72], m.Signature[6:38])
		}),
		signerAttack("by SHA-1, said so", func(s *Scenario, raw []byte) ([]byte, error) { return s.Host.AK.SignWithHash(raw, tpm2.TPMAlgSHA1) }),
		signerAttack("by SHA-384, said so", func(s *Scenario, raw []byte) ([]byte, error) { return s.Host.AK.SignWithHash(raw, tpm2.TPMAlgSHA384) }),
		signerAttack("by another TPM", func(s *Scenario, raw []byte) ([]byte, error) { return s.Second.AK.Sign(raw) }),
		signerAttack("by the EK", func(s *Scenario, raw []byte) ([]byte, error) { return (&AK{Key: s.Host.EK}).Sign(raw) }),
	}
}

// p256Order is the group order of P-256 (FIPS 186-5; SEC 2, 2.4.2).
var p256Order = []byte("\xff\xff\xff\xff\x00\x00\x00\x00\xff\xff\xff\xff\xff\xff\xff\xff" +
	"\xbc\xe6\xfa\xad\xa7\x17\x9e\x84\xf3\xb9\xca\xc2\xfc\x63\x25\x51")

func quoteAttacks() []Attack {
	quoteTypeAttack := func(name string, mutate func(*Attestation)) Attack {
		return quoteAttack("quote-type/"+name, threatQuote, attest.RuleQuoteType, mutate)
	}
	hierarchyAttack := func(name string, signerName func(*AK) []byte) Attack {
		return loginAttack("ak-hierarchy/"+name, threatOwnerHierarchyAK, attest.RuleAKHierarchy, func(s *Scenario, l *Login) {
			l.Quote = func(a *Attestation) { a.Signer = signerName(s.Host.AK) }
		})
	}
	primaryName := func(hierarchy tpm2.TPMHandle) func(*AK) []byte {
		return func(ak *AK) []byte { return ak.QualifiedName(hierarchy) }
	}
	return []Attack{
		quoteTypeAttack("magic of a software key", func(a *Attestation) { a.Magic = 0 }),
		quoteTypeAttack("magic bent", func(a *Attestation) { a.Magic++ }),
		loginAttack("quote-type/certification of the AK", threatQuote, attest.RuleQuoteType, func(s *Scenario, l *Login) {
			l.Quote = func(a *Attestation) { *a = s.Host.Certify(a.ExtraData, s.Host.AK.Name(), tpm2.TPMRHEndorsement) }
		}),
		loginAttack("quote-type/creation of a key", threatQuote, attest.RuleQuoteType, func(s *Scenario, l *Login) {
			l.Quote = func(a *Attestation) { *a = s.Host.CertifyCreation(a.ExtraData, s.Host.AK.Name(), make([]byte, 32)) }
		}),
		quoteTypeAttack("quote that says certify", func(a *Attestation) { a.Type = uint16(tpm2.TPMSTAttestCertify) }),
		quoteTypeAttack("quote that says creation", func(a *Attestation) { a.Type = uint16(tpm2.TPMSTAttestCreation) }),
		quoteTypeAttack("quote that says time", func(a *Attestation) { a.Type = uint16(tpm2.TPMSTAttestTime) }),
		quoteTypeAttack("trailing byte", func(a *Attestation) { a.Trailing = []byte{0} }),
		quoteTypeAttack("another quote behind", func(a *Attestation) { a.Trailing = a.Bytes() }),
		quoteTypeAttack("nothing attested", func(a *Attestation) { a.Attested = []byte{} }),
		quoteTypeAttack("safe is 2", func(a *Attestation) { a.Safe = 2 }),
		quoteTypeAttack("pcrDigest of SHA-1", func(a *Attestation) { a.Digest = a.Digest[:20] }),
		quoteTypeAttack("pcrDigest of SHA-384", func(a *Attestation) { a.Digest = make([]byte, 48) }),
		quoteTypeAttack("no pcrDigest", func(a *Attestation) { a.Digest = nil }),
		quoteTypeAttack("17 selections", func(a *Attestation) { a.Selections = make([]PCRs, 17) }),
		quoteTypeAttack("count of selections lies", func(a *Attestation) { a.Attested = []byte{0xff, 0xff, 0xff, 0xff, 0, 11, 3} }),
		quoteTypeAttack("size of pcrDigest lies", func(a *Attestation) { a.Attested = []byte{0, 0, 0, 1, 0, 11, 3, 0x95, 0, 0, 0xff, 0xff, 1} }),
		quoteTypeAttack("extraData of 67 bytes", func(a *Attestation) { a.ExtraData = make([]byte, 67) }),
		hierarchyAttack("owner", primaryName(tpm2.TPMRHOwner)),
		hierarchyAttack("platform", primaryName(tpm2.TPMRHPlatform)),
		hierarchyAttack("null", primaryName(tpm2.TPMRHNull)),
		hierarchyAttack("plain Name", (*AK).Name),
		hierarchyAttack("none", func(*AK) []byte { return nil }),
		hierarchyAttack("hash of another algorithm", func(ak *AK) []byte { return flipBit(ak.QualifiedName(tpm2.TPMRHEndorsement), 1) }),
		hierarchyAttack("handle", func(*AK) []byte { return []byte{0x81, 1, 0, 0x20} }),
	}
}

func bindingAttacks() []Attack {
	mismatchAttack := func(name string, tamper func(*Scenario, *Login)) Attack {
		return loginAttack("binding/"+name, threatBinding, attest.RuleFreshness, tamper).withFirstLoginRule(attest.RuleEKAK)
	}
	extraDataAttack := func(name string, mutate func([]byte) []byte) Attack {
		return mismatchAttack("extraData "+name, func(_ *Scenario, l *Login) {
			l.Quote = func(a *Attestation) { a.ExtraData = mutate(a.ExtraData) }
		})
	}
	bindingAttack := func(name string, mutate func(*attest.Binding)) Attack {
		return mismatchAttack(name, func(_ *Scenario, l *Login) { l.Binding = mutate })
	}
	messageAttack := func(name string, mutate func(*attest.LoginRequest)) Attack {
		return mismatchAttack(name, func(_ *Scenario, l *Login) { l.Message = mutate })
	}
	return []Attack{
		extraDataAttack("absent", func([]byte) []byte { return nil }),
		extraDataAttack("of zeros", func(b []byte) []byte { return make([]byte, len(b)) }),
		extraDataAttack("one bit bent", func(b []byte) []byte { return flipBit(b, 0) }),
		extraDataAttack("cut", func(b []byte) []byte { return b[:31] }),
		extraDataAttack("with a byte more", func(b []byte) []byte { return append(b, 0) }),
		bindingAttack("the other kind", func(b *attest.Binding) {
			b.Kind = map[attest.Kind]attest.Kind{attest.KindActivate: attest.KindKnown, attest.KindKnown: attest.KindActivate}[b.Kind]
		}),
		bindingAttack("S is the challenge", func(b *attest.Binding) { b.Secret = []byte("challenge") }),
		bindingAttack("no audience", func(b *attest.Binding) { b.Audience = "" }),
		messageAttack("key added", func(m *attest.LoginRequest) { m.Keys = [][]byte{{1}} }),
		mismatchAttack("key taken away", func(_ *Scenario, l *Login) {
			l.Keys = [][]byte{{1}, {2}}
			l.Message = func(m *attest.LoginRequest) { m.Keys = m.Keys[:1] }
		}),
		mismatchAttack("key exchanged", func(_ *Scenario, l *Login) {
			l.Keys = [][]byte{{1}}
			l.Message = func(m *attest.LoginRequest) { m.Keys = [][]byte{{2}} }
		}),
		messageAttack("event log's hash changed", func(m *attest.LoginRequest) { m.EventLogHash = flipBit(m.EventLogHash, 0) }),
		messageAttack("event log's hash is of nothing", func(m *attest.LoginRequest) {
			h := sha256.Sum256(nil)
			m.EventLogHash = h[:]
		}),
		messageAttack("ticket added", func(m *attest.LoginRequest) { m.Ticket = make([]byte, attest.TicketSize) }),
		mismatchAttack("ticket exchanged", func(_ *Scenario, l *Login) {
			l.Ticket = make([]byte, attest.TicketSize)
			l.Message = func(m *attest.LoginRequest) { m.Ticket = bytes.Repeat([]byte{1}, attest.TicketSize) }
		}),
		mismatchAttack("ticket taken away", func(_ *Scenario, l *Login) {
			l.Ticket = make([]byte, attest.TicketSize)
			l.Message = func(m *attest.LoginRequest) { m.Ticket = nil }
		}),
	}
}

func pcrSelectionAttacks() []Attack {
	selectionAttack := func(name string, mutate func(*Attestation)) Attack {
		return quoteAttack("pcr-selection/"+name, threatSelection, attest.RulePCRSelection, mutate)
	}
	lowestSetBit := func(bitmap []byte) (int, byte) {
		for i, b := range bitmap {
			if b != 0 {
				return i, b & -b
			}
		}
		return 0, 1
	}
	return []Attack{
		selectionAttack("none", func(a *Attestation) { a.Selections = nil }),
		selectionAttack("empty", func(a *Attestation) { a.Selections[0].Bitmap = make([]byte, 3) }),
		selectionAttack("fewer", func(a *Attestation) {
			i, bit := lowestSetBit(a.Selections[0].Bitmap)
			a.Selections[0].Bitmap[i] &^= bit
		}),
		selectionAttack("more", func(a *Attestation) { a.Selections[0].Bitmap[2] ^= 1 }),
		selectionAttack("all others", func(a *Attestation) {
			for i := range a.Selections[0].Bitmap {
				a.Selections[0].Bitmap[i] ^= 0xff
			}
		}),
		selectionAttack("short bitmap", func(a *Attestation) { a.Selections[0].Bitmap = a.Selections[0].Bitmap[:1] }),
		selectionAttack("long bitmap", func(a *Attestation) { a.Selections[0].Bitmap = append(a.Selections[0].Bitmap, 0) }),
		selectionAttack("SHA-1 bank", func(a *Attestation) { a.Selections[0].Bank = uint16(tpm2.TPMAlgSHA1) }),
		selectionAttack("no bank", func(a *Attestation) { a.Selections[0].Bank = uint16(tpm2.TPMAlgNull) }),
		selectionAttack("listed twice", func(a *Attestation) { a.Selections = append(a.Selections, a.Selections[0]) }),
		selectionAttack("an empty bank beside", func(a *Attestation) {
			a.Selections = append(a.Selections, PCRs{Bank: uint16(tpm2.TPMAlgSHA1), Bitmap: make([]byte, 3)})
		}),
		selectionAttack("another bank beside", func(a *Attestation) {
			a.Selections = append([]PCRs{{Bank: uint16(tpm2.TPMAlgSHA1), Bitmap: []byte{1, 0, 0}}}, a.Selections...)
		}),
	}
}
