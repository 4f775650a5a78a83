// SPDX-License-Identifier: Apache-2.0

package names

import (
	crypto "crypto"
	ecdsa "crypto/ecdsa"
	x509 "crypto/x509"
	attest "funlab.casa/omen/attest"
	tpm2 "github.com/google/go-tpm/tpm2"
	slog "log/slog"
)

var _ map[attest.AK]bool
var _ = attest.AK{}
var _ func(*attest.AK) *ecdsa.PublicKey = (*attest.AK).Key
var _ func(*attest.AK) []byte = (*attest.AK).Name
var _ func(*attest.AK) ([32]byte, [32]byte) = (*attest.AK).Point
var _ func(*attest.AK) []byte = (*attest.AK).Public
var _ func(*attest.AK) []byte = (*attest.AK).QualifiedName
var _ func([32]byte, [32]byte) (*attest.AK, error) = attest.AKFromPoint

func _() { x := attest.AKHandle; var _ *tpm2.TPMHandle = &x }

var _ = map[bool]string{attest.AKHandle == 2164326432: "as it was", false: "another value"}
var _ func() tpm2.TPMTPublic = attest.AKTemplate
var _ func(string) string = attest.ActivateBank
var _ func(string, string, string) (string, error) = attest.Audience
var _ = attest.Binding{}

func _(v attest.Kind)   { x := attest.Binding{Kind: v}; v = *same(&v, &x.Kind) }
func _(v []byte)        { x := attest.Binding{Secret: v}; v = *same(&v, &x.Secret) }
func _(v string)        { x := attest.Binding{Audience: v}; v = *same(&v, &x.Audience) }
func _(v [][]byte)      { x := attest.Binding{Keys: v}; v = *same(&v, &x.Keys) }
func _(v [32]byte)      { x := attest.Binding{EventLogHash: v}; v = *same(&v, &x.EventLogHash) }
func _(v attest.Ticket) { x := attest.Binding{Ticket: v}; v = *same(&v, &x.Ticket) }

var _ = attest.Certification{}

func _(v []byte) { x := attest.Certification{Info: v}; v = *same(&v, &x.Info) }
func _(v []byte) { x := attest.Certification{Signature: v}; v = *same(&v, &x.Signature) }

var _ func(attest.Binding, []byte) [32]byte = attest.CertifyBinding
var _ = attest.Challenge{}

func _(v []byte)             { x := attest.Challenge{Challenge: v}; v = *same(&v, &x.Challenge) }
func _(v attest.Selection)   { x := attest.Challenge{PCRSelection: v}; v = *same(&v, &x.PCRSelection) }
func _(v attest.Kind)        { x := attest.Challenge{Kind: v}; v = *same(&v, &x.Kind) }
func _(v *attest.Credential) { x := attest.Challenge{Credential: v}; v = *same(&v, &x.Credential) }
func _(v []byte)             { x := attest.Challenge{Nonce: v}; v = *same(&v, &x.Nonce) }

var _ func(*attest.Challenge) error = (*attest.Challenge).Check
var _ = attest.ChallengeRequest{}

func _(v int)      { x := attest.ChallengeRequest{V: v}; v = *same(&v, &x.V) }
func _(v string)   { x := attest.ChallengeRequest{Role: v}; v = *same(&v, &x.Role) }
func _(v []byte)   { x := attest.ChallengeRequest{EKCertificate: v}; v = *same(&v, &x.EKCertificate) }
func _(v []byte)   { x := attest.ChallengeRequest{EKPublic: v}; v = *same(&v, &x.EKPublic) }
func _(v [][]byte) { x := attest.ChallengeRequest{Intermediates: v}; v = *same(&v, &x.Intermediates) }
func _(v []byte)   { x := attest.ChallengeRequest{AKPublic: v}; v = *same(&v, &x.AKPublic) }

var _ func(*attest.ChallengeRequest) error = (*attest.ChallengeRequest).Check
var _ func(string) error = attest.CheckHostName
var _ func(string) error = attest.CheckRoleName

func _() { x := attest.ClassFirmware; var _ *attest.EKClass = &x }

var _ = map[bool]string{attest.ClassFirmware == "firmware": "as it was", false: "another value"}

func _() { x := attest.ClassHardware; var _ *attest.EKClass = &x }

var _ = map[bool]string{attest.ClassHardware == "hardware": "as it was", false: "another value"}

func _() { x := attest.ClassUncertified; var _ *attest.EKClass = &x }

var _ = map[bool]string{attest.ClassUncertified == "uncertified": "as it was", false: "another value"}

func _() { x := attest.ClassVirtual; var _ *attest.EKClass = &x }

var _ = map[bool]string{attest.ClassVirtual == "virtual": "as it was", false: "another value"}

func _(x *attest.Code) { _ = (*string)(x) }

var _ func(attest.Code) string = attest.Code.String
var _ = attest.Credential{}

func _(v []byte) { x := attest.Credential{Blob: v}; v = *same(&v, &x.Blob) }
func _(v []byte) { x := attest.Credential{Secret: v}; v = *same(&v, &x.Secret) }

var _ func([]byte) ([]byte, []byte, error) = attest.CutCertificate
var _ func([]byte) []byte = attest.CutFilling
var _ func([]byte) (*attest.ChallengeRequest, error) = attest.DecodeChallengeRequest
var _ func([]byte) (*attest.LoginRequest, error) = attest.DecodeLoginRequest
var _ func(*x509.Certificate) string = attest.DescribeIssuer

func _(x *attest.EKClass) { _ = (*string)(x) }

var _ func(attest.EKClass) bool = attest.EKClass.Known
var _ *[]byte = &attest.EKPolicyA384
var _ *[]byte = &attest.EKPolicyC384
var _ func(crypto.PublicKey) (*tpm2.TPMTPublic, error) = attest.EKPublic
var _ func(int) bool = attest.HasOSSeparator
var _ func(string) string = attest.HostPolicy
var _ func([]byte) ([]byte, error) = attest.KeyName
var _ func() tpm2.TPMTPublic = attest.KeyTemplate

func _(x *attest.Kind) { _ = (*string)(x) }
func _()               { x := attest.KindActivate; var _ *attest.Kind = &x }

var _ = map[bool]string{attest.KindActivate == "activate": "as it was", false: "another value"}

func _() { x := attest.KindKnown; var _ *attest.Kind = &x }

var _ = map[bool]string{attest.KindKnown == "known": "as it was", false: "another value"}
var _ = attest.LoginRequest{}

func _(v int)                     { x := attest.LoginRequest{V: v}; v = *same(&v, &x.V) }
func _(v string)                  { x := attest.LoginRequest{Role: v}; v = *same(&v, &x.Role) }
func _(v []byte)                  { x := attest.LoginRequest{Challenge: v}; v = *same(&v, &x.Challenge) }
func _(v string)                  { x := attest.LoginRequest{Audience: v}; v = *same(&v, &x.Audience) }
func _(v []byte)                  { x := attest.LoginRequest{Quote: v}; v = *same(&v, &x.Quote) }
func _(v []byte)                  { x := attest.LoginRequest{Signature: v}; v = *same(&v, &x.Signature) }
func _(v []byte)                  { x := attest.LoginRequest{EventLogHash: v}; v = *same(&v, &x.EventLogHash) }
func _(v [][]byte)                { x := attest.LoginRequest{Keys: v}; v = *same(&v, &x.Keys) }
func _(v []*attest.Certification) { x := attest.LoginRequest{Certify: v}; v = *same(&v, &x.Certify) }
func _(v [][]byte)                { x := attest.LoginRequest{PCRs: v}; v = *same(&v, &x.PCRs) }
func _(v []byte)                  { x := attest.LoginRequest{EventLog: v}; v = *same(&v, &x.EventLog) }
func _(v attest.Ticket)           { x := attest.LoginRequest{Ticket: v}; v = *same(&v, &x.Ticket) }
func _(v string)                  { x := attest.LoginRequest{WantedName: v}; v = *same(&v, &x.WantedName) }

var _ func(*attest.LoginRequest) error = (*attest.LoginRequest).Check

func _() { x := attest.MaxAKPublic; var _ *int = &x }
func _() { x := attest.MaxAudience; var _ *int = &x }
func _() { x := attest.MaxCertificate; var _ *int = &x }
func _() { x := attest.MaxChallenge; var _ *int = &x }
func _() { x := attest.MaxChallengeRequest; var _ *int = &x }
func _() { x := attest.MaxEKPublic; var _ *int = &x }
func _() { x := attest.MaxEventLog; var _ *int = &x }
func _() { x := attest.MaxIntermediates; var _ *int = &x }
func _() { x := attest.MaxKey; var _ *int = &x }
func _() { x := attest.MaxKeys; var _ *int = &x }
func _() { x := attest.MaxLoginRequest; var _ *int = &x }
func _() { x := attest.MaxPCR; var _ *int = &x }
func _() { x := attest.MaxPCRValue; var _ *int = &x }
func _() { x := attest.MaxQuote; var _ *int = &x }
func _() { x := attest.MaxSignature; var _ *int = &x }
func _() { x := attest.MaxWantedName; var _ *int = &x }

var _ func(crypto.PublicKey) (attest.TPMID, error) = attest.NewTPMID

func _() { x := attest.OSSeparator; var _ *string = &x }

var _ = map[bool]string{attest.OSSeparator == "os-separator": "as it was", false: "another value"}
var _ func([]byte) (*attest.AK, error) = attest.ParseAK
var _ func(string) (attest.Code, error) = attest.ParseCode
var _ func(attest.Binding) [32]byte = attest.QuoteBinding
var _ map[attest.Refusal]bool
var _ = attest.Refusal{}

func _(v attest.Rule) { x := attest.Refusal{Rule: v}; v = *same(&v, &x.Rule) }
func _(v string)      { x := attest.Refusal{Detail: v}; v = *same(&v, &x.Detail) }

var _ func(*attest.Refusal) string = (*attest.Refusal).Error
var _ func(*attest.Refusal) string = (*attest.Refusal).Public

func _() { x := attest.RefusalPrefix; var _ *string = &x }

var _ = map[bool]string{attest.RefusalPrefix == "omen: refused: ": "as it was", false: "another value"}
var _ func(attest.Rule, string, ...any) *attest.Refusal = attest.Refuse

func _(x *attest.Rule) { _ = (*string)(x) }

var _ func(attest.Rule) bool = attest.Rule.Known
var _ func(attest.Rule) bool = attest.Rule.StartOver
var _ func(attest.Rule) int = attest.Rule.Status

func _() { x := attest.RuleAKHierarchy; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleAKHierarchy == "ak-hierarchy": "as it was", false: "another value"}

func _() { x := attest.RuleAKShape; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleAKShape == "ak-shape": "as it was", false: "another value"}

func _() { x := attest.RuleAudience; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleAudience == "audience": "as it was", false: "another value"}

func _() { x := attest.RuleBootPolicy; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleBootPolicy == "boot-policy": "as it was", false: "another value"}

func _() { x := attest.RuleChallenge; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleChallenge == "challenge": "as it was", false: "another value"}

func _() { x := attest.RuleClone; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleClone == "clone": "as it was", false: "another value"}

func _() { x := attest.RuleEKAK; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleEKAK == "ek-ak": "as it was", false: "another value"}

func _() { x := attest.RuleEKCertificate; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleEKCertificate == "ek-certificate": "as it was", false: "another value"}

func _() { x := attest.RuleEKWeak; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleEKWeak == "ek-weak": "as it was", false: "another value"}

func _() { x := attest.RuleEventLog; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleEventLog == "event-log": "as it was", false: "another value"}

func _() { x := attest.RuleEventLogNeeded; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleEventLogNeeded == "event-log-needed": "as it was", false: "another value"}

func _() { x := attest.RuleFreshness; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleFreshness == "freshness": "as it was", false: "another value"}

func _() { x := attest.RuleHostDisabled; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleHostDisabled == "host-disabled": "as it was", false: "another value"}

func _() { x := attest.RuleHostUnknown; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleHostUnknown == "host-unknown": "as it was", false: "another value"}

func _() { x := attest.RuleInternal; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleInternal == "internal": "as it was", false: "another value"}

func _() { x := attest.RuleKey; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleKey == "key": "as it was", false: "another value"}

func _() { x := attest.RuleNameTaken; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleNameTaken == "name-taken": "as it was", false: "another value"}

func _() { x := attest.RulePCRDigest; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RulePCRDigest == "pcr-digest": "as it was", false: "another value"}

func _() { x := attest.RulePCRSelection; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RulePCRSelection == "pcr-selection": "as it was", false: "another value"}

func _() { x := attest.RulePending; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RulePending == "pending": "as it was", false: "another value"}

func _() { x := attest.RuleQuoteType; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleQuoteType == "quote-type": "as it was", false: "another value"}

func _() { x := attest.RuleRole; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleRole == "role": "as it was", false: "another value"}

func _() { x := attest.RuleSignature; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleSignature == "signature": "as it was", false: "another value"}

func _() { x := attest.RuleSize; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleSize == "size": "as it was", false: "another value"}

func _() { x := attest.RuleState; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleState == "state": "as it was", false: "another value"}

func _() { x := attest.RuleSyntax; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleSyntax == "syntax": "as it was", false: "another value"}

func _() { x := attest.RuleTPMTaken; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleTPMTaken == "tpm-taken": "as it was", false: "another value"}

func _() { x := attest.RuleTicket; var _ *attest.Rule = &x }

var _ = map[bool]string{attest.RuleTicket == "ticket": "as it was", false: "another value"}
var _ func() []attest.Rule = attest.Rules

func _() { x := attest.SecretSize; var _ *int = &x }

var _ = attest.Selection{}

func _(v string) { x := attest.Selection{Bank: v}; v = *same(&v, &x.Bank) }
func _(v []int)  { x := attest.Selection{PCRs: v}; v = *same(&v, &x.PCRs) }

var _ func(attest.Selection) tpm2.TPMAlgID = attest.Selection.Algorithm
var _ func(attest.Selection) [3]byte = attest.Selection.Bitmap
var _ func(attest.Selection) error = attest.Selection.Check
var _ func(attest.Selection) crypto.Hash = attest.Selection.Hash
var _ func(attest.Selection) tpm2.TPMLPCRSelection = attest.Selection.TPM
var _ func(attest.Selection, [][]byte) (string, string) = attest.Selection.Unmeasured
var _ func(attest.Selection, []byte) []byte = attest.Selection.WithOSSeparator

func _(x *attest.TPMID) { _ = (*string)(x) }

var _ func(attest.TPMID) error = attest.TPMID.Check
var _ func(attest.TPMID) attest.Code = attest.TPMID.Code

func _(x *attest.Ticket) { _ = (*[]byte)(x) }

var _ func(attest.Ticket) string = attest.Ticket.GoString
var _ func(attest.Ticket) slog.Value = attest.Ticket.LogValue
var _ func(attest.Ticket) string = attest.Ticket.String

func _() { x := attest.TicketSize; var _ *int = &x }
func _() { x := attest.UncertifiedPrefix; var _ *string = &x }

var _ = map[bool]string{attest.UncertifiedPrefix == "uncertified:": "as it was", false: "another value"}

func _() { x := attest.Version; var _ *int = &x }
