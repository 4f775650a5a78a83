// SPDX-License-Identifier: Apache-2.0

package names

import (
	context "context"
	crypto "crypto"
	rsa "crypto/rsa"
	x509 "crypto/x509"
	pkix "crypto/x509/pkix"
	asn1 "encoding/asn1"
	json "encoding/json"
	attest "funlab.casa/omen/attest"
	attacker "funlab.casa/omen/attest/attacker"
	tpm2 "github.com/google/go-tpm/tpm2"
	big "math/big"
	http "net/http"
)

var _ = attacker.AK{}

func _(v []byte)        { x := attacker.AK{Public: v}; v = *same(&v, &x.Public) }
func _(v crypto.Signer) { x := attacker.AK{Key: v}; v = *same(&v, &x.Key) }

var _ func(*attacker.AK) []byte = (*attacker.AK).Name
var _ func(*attacker.AK, tpm2.TPMHandle) []byte = (*attacker.AK).QualifiedName
var _ func(*attacker.AK, []byte) ([]byte, error) = (*attacker.AK).Sign
var _ func(*attacker.AK, []byte, tpm2.TPMAlgID) ([]byte, error) = (*attacker.AK).SignBy
var _ = attacker.Answer{}

func _(v int)             { x := attacker.Answer{Status: v}; v = *same(&v, &x.Status) }
func _(v []string)        { x := attacker.Answer{Errors: v}; v = *same(&v, &x.Errors) }
func _(v json.RawMessage) { x := attacker.Answer{Data: v}; v = *same(&v, &x.Data) }
func _(v json.RawMessage) { x := attacker.Answer{Auth: v}; v = *same(&v, &x.Auth) }

var _ func(*attacker.Answer) (*attest.Challenge, error) = (*attacker.Answer).Challenge
var _ func(*attacker.Answer) bool = (*attacker.Answer).In
var _ func(*attacker.Answer) attest.Rule = (*attacker.Answer).Rule
var _ = attacker.Attack{}

func _(v string)        { x := attacker.Attack{Name: v}; v = *same(&v, &x.Name) }
func _(v string)        { x := attacker.Attack{Threat: v}; v = *same(&v, &x.Threat) }
func _(v attest.Rule)   { x := attacker.Attack{Rule: v}; v = *same(&v, &x.Rule) }
func _(v attest.Rule)   { x := attacker.Attack{First: v}; v = *same(&v, &x.First) }
func _(v []attest.Rule) { x := attacker.Attack{Also: v}; v = *same(&v, &x.Also) }
func _(v bool)          { x := attacker.Attack{Pinned: v}; v = *same(&v, &x.Pinned) }
func _(v bool)          { x := attacker.Attack{ReadsLog: v}; v = *same(&v, &x.ReadsLog) }
func _(v bool)          { x := attacker.Attack{OtherRole: v}; v = *same(&v, &x.OtherRole) }
func _(v func(ctx context.Context, s *attacker.Scene) (attacker.Attempt, error)) {
	x := attacker.Attack{Prepare: v}
	v = *same(&v, &x.Prepare)
}

var _ func(attacker.Attack, attacker.Setting) bool = attacker.Attack.Applies
var _ func(attacker.Attack, *attacker.Answer, bool) error = attacker.Attack.Judge
var _ func(attacker.Attack, context.Context, *attacker.Scene) error = attacker.Attack.Run
var _ func() []attacker.Attack = attacker.Attacks

func _(x *attacker.Attempt) { _ = (*func(ctx context.Context) (*attacker.Answer, error))(x) }

var _ = attacker.Attestation{}

func _(v uint32)          { x := attacker.Attestation{Magic: v}; v = *same(&v, &x.Magic) }
func _(v uint16)          { x := attacker.Attestation{Type: v}; v = *same(&v, &x.Type) }
func _(v []byte)          { x := attacker.Attestation{Signer: v}; v = *same(&v, &x.Signer) }
func _(v []byte)          { x := attacker.Attestation{ExtraData: v}; v = *same(&v, &x.ExtraData) }
func _(v uint64)          { x := attacker.Attestation{Clock: v}; v = *same(&v, &x.Clock) }
func _(v uint32)          { x := attacker.Attestation{Reset: v}; v = *same(&v, &x.Reset) }
func _(v uint32)          { x := attacker.Attestation{Restart: v}; v = *same(&v, &x.Restart) }
func _(v byte)            { x := attacker.Attestation{Safe: v}; v = *same(&v, &x.Safe) }
func _(v uint64)          { x := attacker.Attestation{Firmware: v}; v = *same(&v, &x.Firmware) }
func _(v []attacker.PCRs) { x := attacker.Attestation{Selections: v}; v = *same(&v, &x.Selections) }
func _(v []byte)          { x := attacker.Attestation{Digest: v}; v = *same(&v, &x.Digest) }
func _(v []byte)          { x := attacker.Attestation{Attested: v}; v = *same(&v, &x.Attested) }
func _(v []byte)          { x := attacker.Attestation{Trailing: v}; v = *same(&v, &x.Trailing) }

var _ func(attacker.Attestation) []byte = attacker.Attestation.Bytes
var _ func([]byte) ([]byte, error) = attacker.BehindSignature

func _(x *attacker.Bend) { _ = (*func(*x509.Certificate))(x) }

var _ map[attacker.Counters]bool
var _ = attacker.Counters{}

func _(v uint64) { x := attacker.Counters{Clock: v}; v = *same(&v, &x.Clock) }
func _(v uint32) { x := attacker.Counters{Reset: v}; v = *same(&v, &x.Reset) }
func _(v uint32) { x := attacker.Counters{Restart: v}; v = *same(&v, &x.Restart) }
func _(v bool)   { x := attacker.Counters{Unsafe: v}; v = *same(&v, &x.Unsafe) }
func _(v uint64) { x := attacker.Counters{Firmware: v}; v = *same(&v, &x.Firmware) }

var _ func(crypto.PublicKey) (*x509.Certificate, error) = attacker.EKTemplate
var _ func([]attacker.Event) ([]byte, error) = attacker.EncodeEventLog
var _ = attacker.Event{}

func _(v int)                      { x := attacker.Event{PCR: v}; v = *same(&v, &x.PCR) }
func _(v uint32)                   { x := attacker.Event{Type: v}; v = *same(&v, &x.Type) }
func _(v []byte)                   { x := attacker.Event{Data: v}; v = *same(&v, &x.Data) }
func _(v map[tpm2.TPMAlgID][]byte) { x := attacker.Event{Digests: v}; v = *same(&v, &x.Digests) }
func _()                           { x := attacker.EventBootServices; var _ *uint32 = &x }
func _()                           { x := attacker.EventIPL; var _ *uint32 = &x }
func _()                           { x := attacker.EventNoAction; var _ *uint32 = &x }
func _()                           { x := attacker.EventSCRTMVersion; var _ *uint32 = &x }
func _()                           { x := attacker.EventSeparator; var _ *uint32 = &x }
func _()                           { x := attacker.EventVariableConfig; var _ *uint32 = &x }

var _ map[attacker.HTTP]bool
var _ = attacker.HTTP{}

func _(v *http.Client) { x := attacker.HTTP{Client: v}; v = *same(&v, &x.Client) }

var _ func(*attacker.HTTP, context.Context, []byte) (*attacker.Answer, error) = (*attacker.HTTP).Challenge
var _ func(*attacker.HTTP, context.Context, []byte) (*attacker.Answer, error) = (*attacker.HTTP).Login

func _(x *attacker.Handler) {
	_ = (*func(ctx context.Context, path string, message []byte) (*attacker.Answer, error))(x)
}

var _ func(attacker.Handler, context.Context, []byte) (*attacker.Answer, error) = attacker.Handler.Challenge
var _ func(attacker.Handler, context.Context, []byte) (*attacker.Answer, error) = attacker.Handler.Login
var _ func([]byte, crypto.Signer, *attacker.Vendor) (*attacker.Vendor, error) = attacker.IssuedBy
var _ = attacker.Key{}

func _(v []byte)            { x := attacker.Key{SPKI: v}; v = *same(&v, &x.SPKI) }
func _(v []byte)            { x := attacker.Key{Name: v}; v = *same(&v, &x.Name) }
func _(v crypto.Signer)     { x := attacker.Key{Key: v}; v = *same(&v, &x.Key) }
func _(x *attacker.KeyKind) { _ = (*string)(x) }

var _ func(attacker.KeyKind) (crypto.Signer, error) = attacker.KeyKind.Generate
var _ = attacker.Login{}

func _(v string)                      { x := attacker.Login{Role: v}; v = *same(&v, &x.Role) }
func _(v string)                      { x := attacker.Login{Audience: v}; v = *same(&v, &x.Audience) }
func _(v [][]byte)                    { x := attacker.Login{Keys: v}; v = *same(&v, &x.Keys) }
func _(v []*attacker.Key)             { x := attacker.Login{Resident: v}; v = *same(&v, &x.Resident) }
func _(v bool)                        { x := attacker.Login{Measured: v}; v = *same(&v, &x.Measured) }
func _(v attest.Ticket)               { x := attacker.Login{Ticket: v}; v = *same(&v, &x.Ticket) }
func _(v string)                      { x := attacker.Login{WantedName: v}; v = *same(&v, &x.WantedName) }
func _(v []byte)                      { x := attacker.Login{Secret: v}; v = *same(&v, &x.Secret) }
func _(v func(*attest.Binding))       { x := attacker.Login{Binding: v}; v = *same(&v, &x.Binding) }
func _(v func(*attacker.Attestation)) { x := attacker.Login{Quote: v}; v = *same(&v, &x.Quote) }
func _(v func(*attest.Binding)) {
	x := attacker.Login{CertifyBinding: v}
	v = *same(&v, &x.CertifyBinding)
}
func _(v func(*attacker.Attestation))      { x := attacker.Login{Certify: v}; v = *same(&v, &x.Certify) }
func _(v func(raw []byte) ([]byte, error)) { x := attacker.Login{Sign: v}; v = *same(&v, &x.Sign) }
func _(v func([]byte) []byte)              { x := attacker.Login{Log: v}; v = *same(&v, &x.Log) }
func _(v func(*attest.LoginRequest))       { x := attacker.Login{Message: v}; v = *same(&v, &x.Message) }

var _ func(string, string, string) (attacker.Bend, error) = attacker.Named
var _ func(*attacker.TBSCertificate) = attacker.NegativeSerial
var _ func() (*attacker.AK, error) = attacker.NewAK
var _ func(tpm2.TPMTPublic) (*attacker.AK, error) = attacker.NewAKOf
var _ func(string, string, string, []byte) (*attacker.HTTP, error) = attacker.NewHTTP
var _ func(func(*tpm2.TPMTPublic)) (*attacker.Key, error) = attacker.NewKey
var _ func(*attacker.Vendor, attacker.KeyKind) (*attacker.TPM, error) = attacker.NewTPM
var _ func(*attacker.Vendor, crypto.Signer) (*attacker.TPM, error) = attacker.NewTPMWithEK
var _ func(attacker.KeyKind, ...attacker.Bend) (*attacker.Vendor, error) = attacker.NewVendor
var _ func() ([]byte, error) = attacker.OffCurve

func _() { x := attacker.P256; var _ *attacker.KeyKind = &x }

var _ = map[bool]string{attacker.P256 == "p256": "as it was", false: "another value"}

func _() { x := attacker.P384; var _ *attacker.KeyKind = &x }

var _ = map[bool]string{attacker.P384 == "p384": "as it was", false: "another value"}
var _ = attacker.PCRs{}

func _(v uint16) { x := attacker.PCRs{Bank: v}; v = *same(&v, &x.Bank) }
func _(v []byte) { x := attacker.PCRs{Bitmap: v}; v = *same(&v, &x.Bitmap) }

var _ func() []attacker.Event = attacker.PlainBoot
var _ func() (*rsa.PublicKey, error) = attacker.ROCAKey

func _() { x := attacker.RSA2048; var _ *attacker.KeyKind = &x }

var _ = map[bool]string{attacker.RSA2048 == "rsa2048": "as it was", false: "another value"}
var _ func(int, int) (*rsa.PublicKey, error) = attacker.RSAKeyWithout
var _ map[attacker.RefusedError]bool
var _ = attacker.RefusedError{}

func _(v *attacker.Answer) { x := attacker.RefusedError{Answer: v}; v = *same(&v, &x.Answer) }

var _ func(*attacker.RefusedError) string = (*attacker.RefusedError).Error
var _ = attacker.Scene{}

func _(v attacker.Setting) { x := attacker.Scene{Setting: v}; v = *same(&v, &x.Setting) }
func _(v *attacker.TPM)    { x := attacker.Scene{Host: v}; v = *same(&v, &x.Host) }
func _(v *attacker.TPM)    { x := attacker.Scene{Second: v}; v = *same(&v, &x.Second) }
func _(v *attacker.TPM)    { x := attacker.Scene{Stranger: v}; v = *same(&v, &x.Stranger) }

var _ func(*attacker.Scene, context.Context, *attacker.TPM) error = (*attacker.Scene).Honest
var _ func(attacker.Scene, context.Context) (*attacker.Scene, error) = attacker.Scene.Open
var _ func(crypto.Signer) ([]byte, error) = attacker.SelfSign

func _(x interface {
	Challenge(ctx context.Context, message []byte) (*attacker.Answer, error)
	Login(ctx context.Context, message []byte) (*attacker.Answer, error)
}, y attacker.Server) {
	y = x
	x = y
}

var _ func(attacker.Server, context.Context, []byte) (*attacker.Answer, error) = attacker.Server.Challenge
var _ func(attacker.Server, context.Context, []byte) (*attacker.Answer, error) = attacker.Server.Login
var _ = attacker.Setting{}

func _(v attacker.Server)  { x := attacker.Setting{Server: v}; v = *same(&v, &x.Server) }
func _(v string)           { x := attacker.Setting{Role: v}; v = *same(&v, &x.Role) }
func _(v string)           { x := attacker.Setting{Audience: v}; v = *same(&v, &x.Audience) }
func _(v *attacker.Vendor) { x := attacker.Setting{Vendor: v}; v = *same(&v, &x.Vendor) }
func _(v attacker.KeyKind) { x := attacker.Setting{EK: v}; v = *same(&v, &x.EK) }
func _(v func(ctx context.Context, t *attacker.TPM) error) {
	x := attacker.Setting{Enrol: v}
	v = *same(&v, &x.Enrol)
}
func _(v string) { x := attacker.Setting{OtherRole: v}; v = *same(&v, &x.OtherRole) }
func _(v bool)   { x := attacker.Setting{Pinned: v}; v = *same(&v, &x.Pinned) }
func _(v bool)   { x := attacker.Setting{ReadsLog: v}; v = *same(&v, &x.ReadsLog) }

var _ func(attacker.Setting, context.Context) (*attacker.Scene, error) = attacker.Setting.Open
var _ = attacker.TBSCertificate{}

func _(v int)      { x := attacker.TBSCertificate{Version: v}; v = *same(&v, &x.Version) }
func _(v *big.Int) { x := attacker.TBSCertificate{SerialNumber: v}; v = *same(&v, &x.SerialNumber) }
func _(v pkix.AlgorithmIdentifier) {
	x := attacker.TBSCertificate{Signature: v}
	v = *same(&v, &x.Signature)
}
func _(v asn1.RawValue)    { x := attacker.TBSCertificate{Issuer: v}; v = *same(&v, &x.Issuer) }
func _(v asn1.RawValue)    { x := attacker.TBSCertificate{Validity: v}; v = *same(&v, &x.Validity) }
func _(v asn1.RawValue)    { x := attacker.TBSCertificate{Subject: v}; v = *same(&v, &x.Subject) }
func _(v asn1.RawValue)    { x := attacker.TBSCertificate{PublicKey: v}; v = *same(&v, &x.PublicKey) }
func _(v []pkix.Extension) { x := attacker.TBSCertificate{Extensions: v}; v = *same(&v, &x.Extensions) }

var _ = attacker.TPM{}

func _(v crypto.Signer)     { x := attacker.TPM{EK: v}; v = *same(&v, &x.EK) }
func _(v []byte)            { x := attacker.TPM{EKCertificate: v}; v = *same(&v, &x.EKCertificate) }
func _(v [][]byte)          { x := attacker.TPM{Intermediates: v}; v = *same(&v, &x.Intermediates) }
func _(v *attacker.AK)      { x := attacker.TPM{AK: v}; v = *same(&v, &x.AK) }
func _(v attacker.Counters) { x := attacker.TPM{Counters: v}; v = *same(&v, &x.Counters) }
func _(v []attacker.Event)  { x := attacker.TPM{Events: v}; v = *same(&v, &x.Events) }
func _(v []byte)            { x := attacker.TPM{RawLog: v}; v = *same(&v, &x.RawLog) }

var _ func(*attacker.TPM, *attest.Credential) ([]byte, error) = (*attacker.TPM).Activate
var _ func(*attacker.TPM, *attest.Challenge, attacker.Login) (*attest.LoginRequest, error) = (*attacker.TPM).Answer
var _ func(*attacker.TPM, context.Context, attacker.Server, attacker.Login) (*attacker.Answer, error) = (*attacker.TPM).Attest
var _ func(*attacker.TPM) *attacker.TPM = (*attacker.TPM).Bare
var _ func(*attacker.TPM, []byte) error = (*attacker.TPM).Boot
var _ func(*attacker.TPM, []byte, []byte, tpm2.TPMHandle) attacker.Attestation = (*attacker.TPM).Certify
var _ func(*attacker.TPM, []byte, []byte, []byte) attacker.Attestation = (*attacker.TPM).CertifyCreation
var _ func(*attacker.TPM, context.Context, attacker.Server, string) (*attest.Challenge, error) = (*attacker.TPM).Challenge
var _ func(*attacker.TPM) = (*attacker.TPM).Clear
var _ func(*attacker.TPM) *attacker.TPM = (*attacker.TPM).Clone
var _ func(*attacker.TPM, attest.Selection) [32]byte = (*attacker.TPM).Digest
var _ func(*attacker.TPM) ([]byte, error) = (*attacker.TPM).EKPublic
var _ func(*attacker.TPM) ([]byte, error) = (*attacker.TPM).EventLog
var _ func(*attacker.TPM, tpm2.TPMAlgID, int, []byte) error = (*attacker.TPM).Extend
var _ func(*attacker.TPM) (attest.TPMID, error) = (*attacker.TPM).ID
var _ func(*attacker.TPM, ...attacker.Event) error = (*attacker.TPM).Measure
var _ func(*attacker.TPM) error = (*attacker.TPM).NewAK
var _ func(*attacker.TPM, tpm2.TPMAlgID, int) []byte = (*attacker.TPM).PCR
var _ func(*attacker.TPM, []byte, attest.Selection) attacker.Attestation = (*attacker.TPM).Quote
var _ func(*attacker.TPM, string) (*attest.ChallengeRequest, error) = (*attacker.TPM).Request
var _ func(*attacker.TPM) = (*attacker.TPM).Reset
var _ func(*attacker.TPM) = (*attacker.TPM).Restart
var _ func(*attacker.TPM, tpm2.TPMAlgID, int, []byte) = (*attacker.TPM).SetPCR
var _ func([]byte) ([]byte, error) = attacker.UnusedBit
var _ map[attacker.Vendor]bool
var _ = attacker.Vendor{}

func _(v *x509.Certificate) { x := attacker.Vendor{Certificate: v}; v = *same(&v, &x.Certificate) }

var _ func(*attacker.Vendor, crypto.PublicKey, ...attacker.Bend) ([]byte, error) = (*attacker.Vendor).Certify
var _ func(*attacker.Vendor, crypto.PublicKey, func(*attacker.TBSCertificate)) ([]byte, error) = (*attacker.Vendor).CertifyRaw
var _ func(*attacker.Vendor) [][]byte = (*attacker.Vendor).Chain
var _ func(*attacker.Vendor) (*attacker.Vendor, error) = (*attacker.Vendor).Impostor
var _ func(*attacker.Vendor, attacker.KeyKind, ...attacker.Bend) (*attacker.Vendor, error) = (*attacker.Vendor).Intermediate
var _ func(*attacker.Vendor, []byte) ([]byte, error) = (*attacker.Vendor).MirrorSignature
var _ func(*attacker.Vendor) string = (*attacker.Vendor).PEM
