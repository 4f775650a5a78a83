// SPDX-License-Identifier: Apache-2.0

package names

import (
	crypto "crypto"
	rsa "crypto/rsa"
	x509 "crypto/x509"
	attest "funlab.casa/omen/attest"
	attacker "funlab.casa/omen/attest/attacker"
	provertest "funlab.casa/omen/attest/verify/provertest"
	tpm2 "github.com/google/go-tpm/tpm2"
	transport "github.com/google/go-tpm/tpm2/transport"
	testing "testing"
	time "time"
)

func _(x *provertest.Attestation) { var _ *attacker.Attestation = x }

var _ = provertest.Attestation{}

func _(v uint32)          { x := provertest.Attestation{Magic: v}; v = *same(&v, &x.Magic) }
func _(v uint16)          { x := provertest.Attestation{Type: v}; v = *same(&v, &x.Type) }
func _(v []byte)          { x := provertest.Attestation{Signer: v}; v = *same(&v, &x.Signer) }
func _(v []byte)          { x := provertest.Attestation{ExtraData: v}; v = *same(&v, &x.ExtraData) }
func _(v uint64)          { x := provertest.Attestation{Clock: v}; v = *same(&v, &x.Clock) }
func _(v uint32)          { x := provertest.Attestation{Reset: v}; v = *same(&v, &x.Reset) }
func _(v uint32)          { x := provertest.Attestation{Restart: v}; v = *same(&v, &x.Restart) }
func _(v byte)            { x := provertest.Attestation{Safe: v}; v = *same(&v, &x.Safe) }
func _(v uint64)          { x := provertest.Attestation{Firmware: v}; v = *same(&v, &x.Firmware) }
func _(v []attacker.PCRs) { x := provertest.Attestation{Selections: v}; v = *same(&v, &x.Selections) }
func _(v []byte)          { x := provertest.Attestation{Digest: v}; v = *same(&v, &x.Digest) }
func _(v []byte)          { x := provertest.Attestation{Attested: v}; v = *same(&v, &x.Attested) }
func _(v []byte)          { x := provertest.Attestation{Trailing: v}; v = *same(&v, &x.Trailing) }

var _ func(provertest.Attestation) []byte = provertest.Attestation.Bytes
var _ = provertest.Device{}

func _(v []byte)     { x := provertest.Device{EKCertificate: v}; v = *same(&v, &x.EKCertificate) }
func _(v *attest.AK) { x := provertest.Device{AK: v}; v = *same(&v, &x.AK) }

var _ func(*provertest.Device, testing.TB, attest.Challenge, string, string, [][]byte) attest.LoginRequest = (*provertest.Device).Answer
var _ func(*provertest.Device, testing.TB, []byte) ([]byte, []byte) = (*provertest.Device).Certify
var _ func(*provertest.Device, string) attest.ChallengeRequest = (*provertest.Device).Request
var _ func(*provertest.Device, testing.TB, *attest.Credential) []byte = (*provertest.Device).Unwrap
var _ func(testing.TB, crypto.PublicKey) *x509.Certificate = provertest.EKTemplate
var _ func(testing.TB, transport.TPM, tpm2.TPMHandle) *provertest.Device = provertest.InHierarchy
var _ = provertest.Liar{}

func _(v *rsa.PrivateKey) { x := provertest.Liar{EK: v}; v = *same(&v, &x.EK) }
func _(v []byte)          { x := provertest.Liar{EKCertificate: v}; v = *same(&v, &x.EKCertificate) }
func _(v *attest.AK)      { x := provertest.Liar{AK: v}; v = *same(&v, &x.AK) }

var _ func(*provertest.Liar, testing.TB, attest.Challenge, string, string) attest.LoginRequest = (*provertest.Liar).Answer
var _ func(*provertest.Liar, testing.TB, attest.Challenge, attest.LoginRequest, func(*provertest.Attestation)) attest.LoginRequest = (*provertest.Liar).AnswerWith
var _ func(*provertest.Liar, testing.TB) = (*provertest.Liar).NewAK
var _ func(*provertest.Liar, string) attest.ChallengeRequest = (*provertest.Liar).Request
var _ func(*provertest.Liar, testing.TB, []byte) []byte = (*provertest.Liar).Sign
var _ func(*provertest.Liar, *provertest.Liar) = (*provertest.Liar).StealAK
var _ func(*provertest.Liar) *attacker.TPM = (*provertest.Liar).TPM
var _ func(*provertest.Liar, testing.TB, *attest.Credential) []byte = (*provertest.Liar).Unwrap
var _ func(testing.TB, *provertest.Vendor) *provertest.Liar = provertest.NewLiar
var _ func(testing.TB) *provertest.Vendor = provertest.NewVendor
var _ map[provertest.Outcome]bool
var _ = provertest.Outcome{}

func _(v attest.Rule)  { x := provertest.Outcome{Rule: v}; v = *same(&v, &x.Rule) }
func _(v attest.TPMID) { x := provertest.Outcome{TPMID: v}; v = *same(&v, &x.TPMID) }
func _(v string)       { x := provertest.Outcome{PCRDigest: v}; v = *same(&v, &x.PCRDigest) }
func _(v uint32)       { x := provertest.Outcome{ResetCount: v}; v = *same(&v, &x.ResetCount) }
func _(v uint32)       { x := provertest.Outcome{RestartCount: v}; v = *same(&v, &x.RestartCount) }

var _ func(testing.TB, transport.TPM, func(*x509.Certificate, crypto.PublicKey) ([]byte, error)) *provertest.Device = provertest.P256
var _ func(testing.TB, transport.TPM) *provertest.Device = provertest.P384

func _(x *provertest.PCRs) { var _ *attacker.PCRs = x }

var _ = provertest.PCRs{}

func _(v uint16) { x := provertest.PCRs{Bank: v}; v = *same(&v, &x.Bank) }
func _(v []byte) { x := provertest.PCRs{Bitmap: v}; v = *same(&v, &x.Bitmap) }

var _ func(testing.TB, transport.TPM) *provertest.Device = provertest.RSA
var _ func(testing.TB, crypto.Signer) []byte = provertest.SelfSign
var _ = provertest.Vector{}

func _(v string)                  { x := provertest.Vector{About: v}; v = *same(&v, &x.About) }
func _(v time.Time)               { x := provertest.Vector{Now: v}; v = *same(&v, &x.Now) }
func _(v string)                  { x := provertest.Vector{Roots: v}; v = *same(&v, &x.Roots) }
func _(v []string)                { x := provertest.Vector{Audiences: v}; v = *same(&v, &x.Audiences) }
func _(v attest.ChallengeRequest) { x := provertest.Vector{Request: v}; v = *same(&v, &x.Request) }
func _(v attest.Kind)             { x := provertest.Vector{Kind: v}; v = *same(&v, &x.Kind) }
func _(v []byte)                  { x := provertest.Vector{S: v}; v = *same(&v, &x.S) }
func _(v attest.Selection)        { x := provertest.Vector{Selection: v}; v = *same(&v, &x.Selection) }
func _(v attest.LoginRequest)     { x := provertest.Vector{Login: v}; v = *same(&v, &x.Login) }
func _(v provertest.Outcome)      { x := provertest.Vector{Expect: v}; v = *same(&v, &x.Expect) }

var _ func(*provertest.Vector, testing.TB) *provertest.Vector = (*provertest.Vector).Clone
var _ func(*provertest.Vector, testing.TB, string) = (*provertest.Vector).Write
var _ func(testing.TB, string) map[string]*provertest.Vector = provertest.Vectors
var _ map[provertest.Vendor]bool
var _ = provertest.Vendor{}

func _(v *attacker.Vendor) { x := provertest.Vendor{Vendor: v}; v = *same(&v, &x.Vendor) }

var _ func(*provertest.Vendor, testing.TB, crypto.PublicKey, func(*x509.Certificate)) []byte = (*provertest.Vendor).Certify
var _ func(provertest.Vendor, crypto.PublicKey, func(*attacker.TBSCertificate)) ([]byte, error) = provertest.Vendor.CertifyRaw
var _ func(provertest.Vendor) [][]byte = provertest.Vendor.Chain
var _ func(provertest.Vendor) (*attacker.Vendor, error) = provertest.Vendor.Impostor
var _ func(*provertest.Vendor, testing.TB) *provertest.Vendor = (*provertest.Vendor).Intermediate
var _ func(provertest.Vendor, []byte) ([]byte, error) = provertest.Vendor.MirrorSignature
var _ func(provertest.Vendor) string = provertest.Vendor.PEM
