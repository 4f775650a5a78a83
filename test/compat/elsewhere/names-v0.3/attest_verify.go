// SPDX-License-Identifier: Apache-2.0

package names

import (
	crypto "crypto"
	attest "funlab.casa/omen/attest"
	verify "funlab.casa/omen/attest/verify"
	tpm2 "github.com/google/go-tpm/tpm2"
	io "io"
	time "time"
)

var _ func([]byte) ([32]byte, error) = verify.CertificateHash
var _ func([]byte) (attest.TPMID, error) = verify.CertificateTPM
var _ = verify.Challenge{}

func _(v attest.Kind)      { x := verify.Challenge{Kind: v}; v = *same(&v, &x.Kind) }
func _(v *attest.AK)       { x := verify.Challenge{AK: v}; v = *same(&v, &x.AK) }
func _(v []byte)           { x := verify.Challenge{Secret: v}; v = *same(&v, &x.Secret) }
func _(v attest.Selection) { x := verify.Challenge{Selection: v}; v = *same(&v, &x.Selection) }
func _(v bool)             { x := verify.Challenge{TakesUnmeasured: v}; v = *same(&v, &x.TakesUnmeasured) }

var _ func([]byte, [][]byte, *verify.Roots, time.Time) (*verify.EK, error) = verify.CheckEK
var _ func([]byte) (*verify.EK, error) = verify.CheckEKPublic
var _ func([]byte, []byte, *attest.AK) (*verify.Quote, error) = verify.CheckQuote
var _ func(io.Reader, *verify.EK, *attest.AK, []byte) (*attest.Credential, error) = verify.Credential
var _ = verify.EK{}

func _(v attest.TPMID)     { x := verify.EK{TPMID: v}; v = *same(&v, &x.TPMID) }
func _(v attest.EKClass)   { x := verify.EK{Class: v}; v = *same(&v, &x.Class) }
func _(v [32]byte)         { x := verify.EK{Certificate: v}; v = *same(&v, &x.Certificate) }
func _(v [32]byte)         { x := verify.EK{Mirror: v}; v = *same(&v, &x.Mirror) }
func _(v crypto.PublicKey) { x := verify.EK{Key: v}; v = *same(&v, &x.Key) }
func _(v *tpm2.TPMTPublic) { x := verify.EK{Public: v}; v = *same(&v, &x.Public) }
func _(v [32]byte)         { x := verify.EK{IssuerSerial: v}; v = *same(&v, &x.IssuerSerial) }
func _(v [][32]byte)       { x := verify.EK{Sent: v}; v = *same(&v, &x.Sent) }
func _(v time.Time)        { x := verify.EK{NotBefore: v}; v = *same(&v, &x.NotBefore) }
func _(v time.Time)        { x := verify.EK{NotAfter: v}; v = *same(&v, &x.NotAfter) }
func _(v string)           { x := verify.EK{Manufacturer: v}; v = *same(&v, &x.Manufacturer) }
func _(v string)           { x := verify.EK{Model: v}; v = *same(&v, &x.Model) }
func _(v string)           { x := verify.EK{Firmware: v}; v = *same(&v, &x.Firmware) }
func _(v string)           { x := verify.EK{Subject: v}; v = *same(&v, &x.Subject) }

var _ func(*attest.LoginRequest, verify.Challenge, []string) (*verify.Quote, error) = verify.Login
var _ func(map[attest.EKClass][]byte, []byte) (*verify.Roots, error) = verify.ParseRoots
var _ = verify.Quote{}

func _(v []byte)   { x := verify.Quote{ExtraData: v}; v = *same(&v, &x.ExtraData) }
func _(v [32]byte) { x := verify.Quote{PCRDigest: v}; v = *same(&v, &x.PCRDigest) }
func _(v uint64)   { x := verify.Quote{Clock: v}; v = *same(&v, &x.Clock) }
func _(v uint32)   { x := verify.Quote{ResetCount: v}; v = *same(&v, &x.ResetCount) }
func _(v uint32)   { x := verify.Quote{RestartCount: v}; v = *same(&v, &x.RestartCount) }
func _(v bool)     { x := verify.Quote{Safe: v}; v = *same(&v, &x.Safe) }
func _(v uint64)   { x := verify.Quote{Firmware: v}; v = *same(&v, &x.Firmware) }
func _(v bool)     { x := verify.Quote{Unmeasured: v}; v = *same(&v, &x.Unmeasured) }

var _ func(*attest.LoginRequest) []bool = verify.ResidentKeys
var _ = verify.Roots{}
