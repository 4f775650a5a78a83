// SPDX-License-Identifier: Apache-2.0

package names

import (
	context "context"
	crypto "crypto"
	x509 "crypto/x509"
	fmt "fmt"
	issuer "funlab.casa/omen/issuer"
	tpm2 "github.com/google/go-tpm/tpm2"
	slog "log/slog"
	big "math/big"
	netip "net/netip"
	time "time"
)

var _ func([]*x509.Certificate) bool = issuer.Announces

func _() { x := issuer.BothAuth; var _ *issuer.Usage = &x }

var _ func(issuer.Mode) error = issuer.CheckMode

func _() { x := issuer.ClientAuth; var _ *issuer.Usage = &x }

var _ func(*x509.Certificate) *big.Int = issuer.CrossSerial
var _ func(time.Time, time.Time, string) time.Duration = issuer.Earlier
var _ func([]*x509.Certificate) []byte = issuer.EncodeCertificates
var _ = issuer.Issued{}

func _(v *x509.Certificate)   { x := issuer.Issued{Leaf: v}; v = *same(&v, &x.Leaf) }
func _(v []byte)              { x := issuer.Issued{ChainPEM: v}; v = *same(&v, &x.ChainPEM) }
func _(v []byte)              { x := issuer.Issued{CAPEM: v}; v = *same(&v, &x.CAPEM) }
func _(v time.Time)           { x := issuer.Issued{NotAfter: v}; v = *same(&v, &x.NotAfter) }
func _(v []*x509.Certificate) { x := issuer.Issued{Authorities: v}; v = *same(&v, &x.Authorities) }

var _ func(*issuer.Issued) time.Time = (*issuer.Issued).RenewAt
var _ func(*issuer.Issued, []byte, []byte) bool = (*issuer.Issued).Vouches
var _ func(issuer.Reply, issuer.Request, []byte, []*x509.Certificate, time.Time) (*issuer.Issued, error) = issuer.Judge
var _ map[issuer.JudgementError]bool
var _ = issuer.JudgementError{}

func _(v issuer.Rule) { x := issuer.JudgementError{Rule: v}; v = *same(&v, &x.Rule) }
func _(v string)      { x := issuer.JudgementError{Detail: v}; v = *same(&v, &x.Detail) }
func _(v error)       { x := issuer.JudgementError{Err: v}; v = *same(&v, &x.Err) }

var _ func(*issuer.JudgementError) string = (*issuer.JudgementError).Error
var _ func(*issuer.JudgementError) error = (*issuer.JudgementError).Unwrap
var _ = issuer.Key{}
var _ func(*issuer.Key, issuer.Request) ([]byte, error) = (*issuer.Key).CSR
var _ func(*issuer.Key, fmt.State, rune) = (*issuer.Key).Format
var _ func(*issuer.Key) string = (*issuer.Key).GoString
var _ func(*issuer.Key) slog.Value = (*issuer.Key).LogValue
var _ func(*issuer.Key) ([]byte, error) = (*issuer.Key).MarshalText
var _ func(*issuer.Key) issuer.Mode = (*issuer.Key).Mode
var _ func(*issuer.Key) (issuer.PrivateKey, error) = (*issuer.Key).PEM
var _ = (*issuer.Key).Resident
var _ func(*issuer.Key) []byte = (*issuer.Key).SPKI
var _ func(*issuer.Key, context.Context, issuer.Storage, issuer.Policy) ([]byte, error) = (*issuer.Key).Seal
var _ func(*issuer.Key) string = (*issuer.Key).String
var _ func(*x509.Certificate) bool = issuer.LimitsNames

func _()               { x := issuer.MaxAnchors; var _ *int = &x }
func _()               { x := issuer.MaxNames; var _ *int = &x }
func _()               { x := issuer.MaxTTL; var _ *time.Duration = &x }
func _()               { x := issuer.MinTTL; var _ *time.Duration = &x }
func _(x *issuer.Mode) { _ = (*string)(x) }
func _()               { x := issuer.ModeAuto; var _ *issuer.Mode = &x }

var _ = map[bool]string{issuer.ModeAuto == "auto": "as it was", false: "another value"}

func _() { x := issuer.ModeFile; var _ *issuer.Mode = &x }

var _ = map[bool]string{issuer.ModeFile == "file": "as it was", false: "another value"}

func _() { x := issuer.ModeResident; var _ *issuer.Mode = &x }

var _ = map[bool]string{issuer.ModeResident == "tpm": "as it was", false: "another value"}

func _() { x := issuer.ModeSealed; var _ *issuer.Mode = &x }

var _ = map[bool]string{issuer.ModeSealed == "sealed": "as it was", false: "another value"}
var _ func(context.Context, issuer.Mode, issuer.Storage) (*issuer.Key, error) = issuer.NewKey
var _ func(issuer.Storage) *issuer.Signers = issuer.NewSigners
var _ func([]byte) ([]*x509.Certificate, error) = issuer.ParseAnchors
var _ func([]byte) ([]*x509.Certificate, []*x509.Certificate, error) = issuer.ParseBundle
var _ = issuer.Policy{}

func _(v tpm2.TPMAlgID) { x := issuer.Policy{Bank: v}; v = *same(&v, &x.Bank) }
func _(v []int)         { x := issuer.Policy{PCRs: v}; v = *same(&v, &x.PCRs) }
func _(v [][][]byte)    { x := issuer.Policy{States: v}; v = *same(&v, &x.States) }

var _ func(issuer.Policy) error = issuer.Policy.Check
var _ = issuer.PrivateKey{}
var _ func(issuer.PrivateKey, fmt.State, rune) = issuer.PrivateKey.Format
var _ func(issuer.PrivateKey) string = issuer.PrivateKey.GoString
var _ func(issuer.PrivateKey) slog.Value = issuer.PrivateKey.LogValue
var _ func(issuer.PrivateKey) ([]byte, error) = issuer.PrivateKey.MarshalText
var _ func(issuer.PrivateKey) []byte = issuer.PrivateKey.Reveal
var _ func(issuer.PrivateKey) string = issuer.PrivateKey.String
var _ func(time.Time, time.Time) time.Time = issuer.RenewAt
var _ = issuer.Reply{}

func _(v string)   { x := issuer.Reply{Certificate: v}; v = *same(&v, &x.Certificate) }
func _(v string)   { x := issuer.Reply{IssuingCA: v}; v = *same(&v, &x.IssuingCA) }
func _(v []string) { x := issuer.Reply{CAChain: v}; v = *same(&v, &x.CAChain) }

var _ func(issuer.Reply) ([]*x509.Certificate, error) = issuer.Reply.Authorities
var _ = issuer.Request{}

func _(v string)        { x := issuer.Request{Name: v}; v = *same(&v, &x.Name) }
func _(v string)        { x := issuer.Request{CommonName: v}; v = *same(&v, &x.CommonName) }
func _(v []string)      { x := issuer.Request{DNS: v}; v = *same(&v, &x.DNS) }
func _(v []netip.Addr)  { x := issuer.Request{IP: v}; v = *same(&v, &x.IP) }
func _(v string)        { x := issuer.Request{URI: v}; v = *same(&v, &x.URI) }
func _(v issuer.Usage)  { x := issuer.Request{Usage: v}; v = *same(&v, &x.Usage) }
func _(v time.Duration) { x := issuer.Request{TTL: v}; v = *same(&v, &x.TTL) }

var _ func(issuer.Request) error = issuer.Request.Check

func _(x *issuer.Rule) { _ = (*string)(x) }
func _()               { x := issuer.RuleAnchor; var _ *issuer.Rule = &x }

var _ = map[bool]string{issuer.RuleAnchor == "anchor": "as it was", false: "another value"}

func _() { x := issuer.RuleChain; var _ *issuer.Rule = &x }

var _ = map[bool]string{issuer.RuleChain == "chain": "as it was", false: "another value"}

func _() { x := issuer.RuleIssuerExpired; var _ *issuer.Rule = &x }

var _ = map[bool]string{issuer.RuleIssuerExpired == "issuer-expired": "as it was", false: "another value"}

func _() { x := issuer.RuleKey; var _ *issuer.Rule = &x }

var _ = map[bool]string{issuer.RuleKey == "key": "as it was", false: "another value"}

func _() { x := issuer.RuleName; var _ *issuer.Rule = &x }

var _ = map[bool]string{issuer.RuleName == "name": "as it was", false: "another value"}

func _() { x := issuer.RuleSPIFFE; var _ *issuer.Rule = &x }

var _ = map[bool]string{issuer.RuleSPIFFE == "spiffe": "as it was", false: "another value"}

func _() { x := issuer.RuleSize; var _ *issuer.Rule = &x }

var _ = map[bool]string{issuer.RuleSize == "size": "as it was", false: "another value"}

func _() { x := issuer.RuleSyntax; var _ *issuer.Rule = &x }

var _ = map[bool]string{issuer.RuleSyntax == "syntax": "as it was", false: "another value"}

func _() { x := issuer.RuleUsage; var _ *issuer.Rule = &x }

var _ = map[bool]string{issuer.RuleUsage == "usage": "as it was", false: "another value"}

func _() { x := issuer.RuleValidity; var _ *issuer.Rule = &x }

var _ = map[bool]string{issuer.RuleValidity == "validity": "as it was", false: "another value"}
var _ func([]byte) (issuer.Policy, error) = issuer.SealedPolicy

func _() { x := issuer.ServerAuth; var _ *issuer.Usage = &x }

var _ func(*x509.Certificate, *x509.Certificate) bool = issuer.SignedBy
var _ map[issuer.Signers]bool
var _ = issuer.Signers{}
var _ func(*issuer.Signers, context.Context, []byte) (crypto.Signer, error) = (*issuer.Signers).Open
var _ = issuer.Storage.CreateKey
var _ func(issuer.Storage) tpm2.TPMHandle = issuer.Storage.Parent
var _ = issuer.Storage.Seal
var _ = issuer.Storage.Sign
var _ = issuer.Storage.Unseal
var _ map[issuer.Succession]bool
var _ = issuer.Succession{}

func _(v *x509.Certificate) { x := issuer.Succession{Old: v}; v = *same(&v, &x.Old) }
func _(v *x509.Certificate) { x := issuer.Succession{New: v}; v = *same(&v, &x.New) }
func _(v *x509.Certificate) { x := issuer.Succession{Cross: v}; v = *same(&v, &x.Cross) }

var _ func([]*x509.Certificate, []*x509.Certificate, time.Time) []issuer.Succession = issuer.Successors
var _ func(context.Context, issuer.Storage, []byte, []byte) (issuer.PrivateKey, error) = issuer.Unseal

func _(x *issuer.Usage) { _ = (*uint8)(x) }

var _ func(issuer.Usage) string = issuer.Usage.String
