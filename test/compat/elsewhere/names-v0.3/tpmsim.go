// SPDX-License-Identifier: Apache-2.0

package names

import (
	crypto "crypto"
	x509 "crypto/x509"
	tpmsim "funlab.casa/omen/tpmsim"
	tpm2 "github.com/google/go-tpm/tpm2"
	transport "github.com/google/go-tpm/tpm2/transport"
	testing "testing"
	time "time"
)

var _ map[tpmsim.CA]bool
var _ = tpmsim.CA{}
var _ func(*tpmsim.CA, *x509.Certificate, crypto.PublicKey) ([]byte, error) = (*tpmsim.CA).Issue
var _ func(*tpmsim.CA) *x509.Certificate = (*tpmsim.CA).Issuer
var _ func(*tpmsim.CA, string) (*tpmsim.State, error) = (*tpmsim.CA).Manufacture
var _ func(*tpmsim.CA) []byte = (*tpmsim.CA).PEM
var _ func(*tpmsim.CA) *x509.Certificate = (*tpmsim.CA).Root
var _ = tpmsim.Counter{}
var _ func(*tpmsim.Counter) error = (*tpmsim.Counter).Close
var _ func(*tpmsim.Counter, string) = (*tpmsim.Counter).Count
var _ func(*tpmsim.Counter) map[string]int = (*tpmsim.Counter).Counts
var _ func(*tpmsim.Counter) = (*tpmsim.Counter).Reset
var _ func(*tpmsim.Counter, []byte) ([]byte, error) = (*tpmsim.Counter).Send
var _ func(*tpmsim.Counter) int = (*tpmsim.Counter).Total
var _ func(testing.TB, int) *tpmsim.TPM = tpmsim.Device
var _ func(testing.TB, int) *tpmsim.State = tpmsim.DeviceState
var _ *error = &tpmsim.ErrNotInstalled

func _() { x := tpmsim.HierarchyAuth; var _ *string = &x }

var _ = map[bool]string{tpmsim.HierarchyAuth == "a password": "as it was", false: "another value"}

func _() { x := tpmsim.InstallHint; var _ *string = &x }

var _ = tpmsim.Model{}

func _(v string)          { x := tpmsim.Model{Name: v}; v = *same(&v, &x.Name) }
func _(v time.Duration)   { x := tpmsim.Model{RSAKey: v}; v = *same(&v, &x.RSAKey) }
func _(v time.Duration)   { x := tpmsim.Model{P256Key: v}; v = *same(&v, &x.P256Key) }
func _(v time.Duration)   { x := tpmsim.Model{Signature: v}; v = *same(&v, &x.Signature) }
func _(v time.Duration)   { x := tpmsim.Model{Decryption: v}; v = *same(&v, &x.Decryption) }
func _(v []tpm2.TPMAlgID) { x := tpmsim.Model{Banks: v}; v = *same(&v, &x.Banks) }
func _(v bool)            { x := tpmsim.Model{KeepsEK: v}; v = *same(&v, &x.KeepsEK) }
func _(v bool)            { x := tpmsim.Model{KeepsSRK: v}; v = *same(&v, &x.KeepsSRK) }
func _(v int)             { x := tpmsim.Model{MaxCommand: v}; v = *same(&v, &x.MaxCommand) }
func _(v int)             { x := tpmsim.Model{MaxNVRead: v}; v = *same(&v, &x.MaxNVRead) }
func _(v []string)        { x := tpmsim.Model{Lacks: v}; v = *same(&v, &x.Lacks) }
func _(v bool)            { x := tpmsim.Model{LockedOut: v}; v = *same(&v, &x.LockedOut) }
func _(v bool)            { x := tpmsim.Model{OwnerAuth: v}; v = *same(&v, &x.OwnerAuth) }
func _(v bool)            { x := tpmsim.Model{EndorsementAuth: v}; v = *same(&v, &x.EndorsementAuth) }

var _ func(testing.TB) []tpmsim.Model = tpmsim.Models
var _ func(string) (*tpmsim.CA, error) = tpmsim.NewCA
var _ func(transport.TPM) *tpmsim.Counter = tpmsim.NewCounter
var _ func(string) (*tpmsim.State, error) = tpmsim.OpenState
var _ map[tpmsim.Options]bool
var _ = tpmsim.Options{}

func _(v string) { x := tpmsim.Options{Dir: v}; v = *same(&v, &x.Dir) }
func _(v bool)   { x := tpmsim.Options{Detach: v}; v = *same(&v, &x.Detach) }

var _ func(uint32) []byte = tpmsim.Refusal
var _ func(testing.TB) *tpmsim.TPM = tpmsim.Start
var _ func(testing.TB, tpmsim.Model, func(time.Duration)) string = tpmsim.StartModel
var _ func(testing.TB, int) []*tpmsim.TPM = tpmsim.StartN
var _ map[tpmsim.State]bool
var _ = tpmsim.State{}
var _ func(*tpmsim.State) (*tpmsim.State, error) = (*tpmsim.State).Clone
var _ func(*tpmsim.State, string) (*tpmsim.State, error) = (*tpmsim.State).CloneTo
var _ func(*tpmsim.State) string = (*tpmsim.State).Dir
var _ func(*tpmsim.State) error = (*tpmsim.State).Remove
var _ func(*tpmsim.State, tpmsim.Options) (*tpmsim.TPM, error) = (*tpmsim.State).Start
var _ = tpmsim.TPM{}
var _ func(*tpmsim.TPM, ...tpm2.TPMAlgID) error = (*tpmsim.TPM).Allocate
var _ func(*tpmsim.TPM) error = (*tpmsim.TPM).Clear
var _ func(*tpmsim.TPM, tpm2.TPMHandle, tpm2.TPMANV, []byte) error = (*tpmsim.TPM).DefineNV
var _ func(*tpmsim.TPM) string = (*tpmsim.TPM).Device
var _ func(*tpmsim.TPM, tpm2.TPMHandle) error = (*tpmsim.TPM).Evict
var _ func(*tpmsim.TPM, int, tpm2.TPMAlgID, []byte) error = (*tpmsim.TPM).Extend
var _ func(*tpmsim.TPM, ...tpm2.TPMHandle) error = (*tpmsim.TPM).Flush
var _ func(*tpmsim.TPM) error = (*tpmsim.TPM).Freeze
var _ func(*tpmsim.TPM, testing.TB, func(command []byte) []byte) string = (*tpmsim.TPM).Interpose
var _ func(*tpmsim.TPM) ([]tpm2.TPMHandle, error) = (*tpmsim.TPM).Leaks
var _ func(*tpmsim.TPM) error = (*tpmsim.TPM).LockOut
var _ func(*tpmsim.TPM) string = (*tpmsim.TPM).Log
var _ func(*tpmsim.TPM, int) ([]tpm2.TPMHandle, error) = (*tpmsim.TPM).Occupy
var _ func(*tpmsim.TPM, int, tpm2.TPMAlgID) ([]byte, error) = (*tpmsim.TPM).PCR
var _ func(*tpmsim.TPM, tpm2.TPMHandle, tpm2.TPMHandle, tpm2.TPMTPublic) ([]byte, error) = (*tpmsim.TPM).Persist
var _ func(*tpmsim.TPM) int = (*tpmsim.TPM).Pid
var _ func(*tpmsim.TPM) error = (*tpmsim.TPM).Reboot
var _ func(*tpmsim.TPM, []byte) error = (*tpmsim.TPM).Replay
var _ func(*tpmsim.TPM, []byte) ([]byte, error) = (*tpmsim.TPM).Send
var _ func(*tpmsim.TPM, tpm2.TPMHandle, string) error = (*tpmsim.TPM).SetAuth
var _ func(*tpmsim.TPM) string = (*tpmsim.TPM).Socket
var _ func(*tpmsim.TPM) *tpmsim.State = (*tpmsim.TPM).State
var _ func(*tpmsim.TPM) error = (*tpmsim.TPM).Stop
var _ func(*tpmsim.TPM) error = (*tpmsim.TPM).Thaw
var _ func(*tpmsim.TPM, tpm2.TPMHandle) error = (*tpmsim.TPM).UndefineNV
var _ func(testing.TB) *tpmsim.CA = tpmsim.TestCA
