// SPDX-License-Identifier: Apache-2.0

package names

import (
	context "context"
	fmt "fmt"
	attest "funlab.casa/omen/attest"
	host "funlab.casa/omen/attest/host"
	slog "log/slog"
	time "time"
)

var _ = host.AuthValue{}
var _ func(host.AuthValue, fmt.State, rune) = host.AuthValue.Format
var _ func(host.AuthValue) string = host.AuthValue.GoString
var _ func(host.AuthValue) slog.Value = host.AuthValue.LogValue
var _ func(host.AuthValue) ([]byte, error) = host.AuthValue.MarshalText
var _ func(host.AuthValue) string = host.AuthValue.String
var _ = host.Claim{}

func _(v string)     { x := host.Claim{Role: v}; v = *same(&v, &x.Role) }
func _(v string)     { x := host.Claim{Audience: v}; v = *same(&v, &x.Audience) }
func _(v [][]byte)   { x := host.Claim{Keys: v}; v = *same(&v, &x.Keys) }
func _(x host.Claim) { _ = x.Resident }
func _(v bool)       { x := host.Claim{Measurements: v}; v = *same(&v, &x.Measurements) }
func _(v func(context.Context) (attest.Ticket, error)) {
	x := host.Claim{Ticket: v}
	v = *same(&v, &x.Ticket)
}
func _(v string) { x := host.Claim{WantedName: v}; v = *same(&v, &x.WantedName) }

var _ = host.Condition{}

func _(v uint32)        { x := host.Condition{FailedTries: v}; v = *same(&v, &x.FailedTries) }
func _(v uint32)        { x := host.Condition{MaxTries: v}; v = *same(&v, &x.MaxTries) }
func _(v time.Duration) { x := host.Condition{Recovery: v}; v = *same(&v, &x.Recovery) }
func _(v bool)          { x := host.Condition{LockedOut: v}; v = *same(&v, &x.LockedOut) }
func _(v uint32)        { x := host.Condition{FreeObjects: v}; v = *same(&v, &x.FreeObjects) }
func _(v uint32)        { x := host.Condition{FreeSessions: v}; v = *same(&v, &x.FreeSessions) }
func _(v uint32)        { x := host.Condition{FreePersistent: v}; v = *same(&v, &x.FreePersistent) }
func _(v bool)          { x := host.Condition{OwnerAuth: v}; v = *same(&v, &x.OwnerAuth) }
func _(v bool)          { x := host.Condition{EndorsementAuth: v}; v = *same(&v, &x.EndorsementAuth) }
func _(v []string)      { x := host.Condition{Banks: v}; v = *same(&v, &x.Banks) }

var _ = host.Config{}

func _(v string)               { x := host.Config{Device: v}; v = *same(&v, &x.Device) }
func _(v host.AuthValue)       { x := host.Config{OwnerAuth: v}; v = *same(&v, &x.OwnerAuth) }
func _(v host.AuthValue)       { x := host.Config{EndorsementAuth: v}; v = *same(&v, &x.EndorsementAuth) }
func _(v time.Duration)        { x := host.Config{Timeout: v}; v = *same(&v, &x.Timeout) }
func _(v string)               { x := host.Config{EK: v}; v = *same(&v, &x.EK) }
func _(v []byte)               { x := host.Config{EKCertificate: v}; v = *same(&v, &x.EKCertificate) }
func _(v bool)                 { x := host.Config{Uncertified: v}; v = *same(&v, &x.Uncertified) }
func _(v [][]byte)             { x := host.Config{EKIntermediates: v}; v = *same(&v, &x.EKIntermediates) }
func _(v string)               { x := host.Config{EventLog: v}; v = *same(&v, &x.EventLog) }
func _(v string)               { x := host.Config{StateDir: v}; v = *same(&v, &x.StateDir) }
func _(v bool)                 { x := host.Config{LookOnly: v}; v = *same(&v, &x.LookOnly) }
func _(v func(command string)) { x := host.Config{Observe: v}; v = *same(&v, &x.Observe) }
func _(v *slog.Logger)         { x := host.Config{Log: v}; v = *same(&v, &x.Log) }

var _ func(host.Config) error = host.Config.Check

func _() { x := host.DefaultEventLog; var _ *string = &x }

var _ = map[bool]string{host.DefaultEventLog == "/sys/kernel/security/tpm0/binary_bios_measurements": "as it was", false: "another value"}
var _ *error = &host.ErrAbsent
var _ *error = &host.ErrAnotherKey
var _ *error = &host.ErrAuth
var _ *error = &host.ErrBusy
var _ *error = &host.ErrDenied
var _ *error = &host.ErrEventLog
var _ *error = &host.ErrNoAnswer
var _ *error = &host.ErrNoCertificate
var _ *error = &host.ErrNoRecord
var _ *error = &host.ErrPCRMoved
var _ *error = &host.ErrStartOver
var _ *error = &host.ErrState
var _ *error = &host.ErrStorage
var _ = host.Identity{}

func _(v attest.TPMID)     { x := host.Identity{TPMID: v}; v = *same(&v, &x.TPMID) }
func _(v string)           { x := host.Identity{EK: v}; v = *same(&v, &x.EK) }
func _(v []byte)           { x := host.Identity{EKPublic: v}; v = *same(&v, &x.EKPublic) }
func _(v []byte)           { x := host.Identity{EKCertificate: v}; v = *same(&v, &x.EKCertificate) }
func _(v [][]byte)         { x := host.Identity{Intermediates: v}; v = *same(&v, &x.Intermediates) }
func _(v []byte)           { x := host.Identity{AKPublic: v}; v = *same(&v, &x.AKPublic) }
func _(v []byte)           { x := host.Identity{AKName: v}; v = *same(&v, &x.AKName) }
func _(v bool)             { x := host.Identity{AKPersistent: v}; v = *same(&v, &x.AKPersistent) }
func _(v string)           { x := host.Identity{Manufacturer: v}; v = *same(&v, &x.Manufacturer) }
func _(v string)           { x := host.Identity{Vendor: v}; v = *same(&v, &x.Vendor) }
func _(v string)           { x := host.Identity{Firmware: v}; v = *same(&v, &x.Firmware) }
func _(v uint32)           { x := host.Identity{ResetCount: v}; v = *same(&v, &x.ResetCount) }
func _(v uint32)           { x := host.Identity{RestartCount: v}; v = *same(&v, &x.RestartCount) }
func _(v attest.Selection) { x := host.Identity{Selection: v}; v = *same(&v, &x.Selection) }
func _(v [][]byte)         { x := host.Identity{PCRs: v}; v = *same(&v, &x.PCRs) }
func _(v []byte)           { x := host.Identity{PCRDigest: v}; v = *same(&v, &x.PCRDigest) }

var _ func([]byte) (host.AuthValue, error) = host.NewAuthValue
var _ map[host.NoBankError]bool
var _ = host.NoBankError{}

func _(v string) { x := host.NoBankError{Bank: v}; v = *same(&v, &x.Bank) }

var _ func(*host.NoBankError) string = (*host.NoBankError).Error

func _() { x := host.NoEventLog; var _ *string = &x }

var _ = map[bool]string{host.NoEventLog == "none": "as it was", false: "another value"}
var _ func(context.Context, host.Config) (*host.Prover, error) = host.Open
var _ = host.Prover{}
var _ func(*host.Prover, context.Context) ([]byte, error) = (*host.Prover).AKName
var _ func(*host.Prover) error = (*host.Prover).Accepted
var _ func(*host.Prover) error = (*host.Prover).Close
var _ func(*host.Prover, context.Context) (*host.Condition, error) = (*host.Prover).Condition
var _ func(*host.Prover) bool = (*host.Prover).Doubt
var _ func(*host.Prover, context.Context) error = (*host.Prover).DoubtStorage
var _ func(*host.Prover, context.Context) (bool, error) = (*host.Prover).Forget
var _ func(*host.Prover, context.Context) (bool, error) = (*host.Prover).HasCertificate
var _ func(*host.Prover, context.Context, attest.Selection) (*host.Identity, error) = (*host.Prover).Identity
var _ func(*host.Prover) bool = (*host.Prover).LeaveOutChain
var _ func(*host.Prover, context.Context, host.Claim, *attest.Challenge) (*attest.LoginRequest, error) = (*host.Prover).Login
var _ = (*host.Prover).Moved
var _ = (*host.Prover).Present
var _ = (*host.Prover).RecordedStorage
var _ func(*host.Prover, context.Context, string) (*attest.ChallengeRequest, error) = (*host.Prover).Request
var _ = (*host.Prover).Storage
var _ func(*host.Prover) attest.TPMID = (*host.Prover).TPMID
var _ func(string) ([]byte, error) = host.ReadEventLog
var _ = host.ReadRecordedRoot

func _() { x := host.RecordName; var _ *string = &x }

var _ = map[bool]string{host.RecordName == "tpm.json": "as it was", false: "another value"}
var _ func(string) []byte = host.RecordedAK
var _ = host.RecordedRoot

func _() { x := host.RootRecordName; var _ *string = &x }

var _ = map[bool]string{host.RootRecordName == "srk.pub": "as it was", false: "another value"}
var _ func(*attest.LoginRequest, attest.Selection) error = host.Unmeasured
