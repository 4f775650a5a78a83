// SPDX-License-Identifier: Apache-2.0

package names

import (
	attest "funlab.casa/omen/attest"
	bootpolicy "funlab.casa/omen/attest/bootpolicy"
	eventlog "funlab.casa/omen/attest/eventlog"
	time "time"
)

var _ = bootpolicy.Baseline{}

func _(v []bootpolicy.Entry)  { x := bootpolicy.Baseline{Entries: v}; v = *same(&v, &x.Entries) }
func _(v []string)            { x := bootpolicy.Baseline{PCRDigests: v}; v = *same(&v, &x.PCRDigests) }
func _(v map[string][]string) { x := bootpolicy.Baseline{Keys: v}; v = *same(&v, &x.Keys) }
func _(v []string)            { x := bootpolicy.Baseline{Components: v}; v = *same(&v, &x.Components) }

var _ func(*bootpolicy.Baseline) error = (*bootpolicy.Baseline).Check

func _() { x := bootpolicy.BootComponents; var _ *bootpolicy.Check = &x }

var _ = map[bool]string{bootpolicy.BootComponents == "boot-components": "as it was", false: "another value"}

func _(x *bootpolicy.Check) { _ = (*string)(x) }

var _ map[bootpolicy.Component]bool
var _ = bootpolicy.Component{}

func _(v int)    { x := bootpolicy.Component{PCR: v}; v = *same(&v, &x.PCR) }
func _(v int)    { x := bootpolicy.Component{Event: v}; v = *same(&v, &x.Event) }
func _(v string) { x := bootpolicy.Component{Digest: v}; v = *same(&v, &x.Digest) }
func _(v bool)   { x := bootpolicy.Component{Loader: v}; v = *same(&v, &x.Loader) }
func _(v string) { x := bootpolicy.Component{Name: v}; v = *same(&v, &x.Name) }
func _()         { x := bootpolicy.Enforce; var _ *bootpolicy.Mode = &x }

var _ = map[bool]string{bootpolicy.Enforce == "enforce": "as it was", false: "another value"}
var _ = bootpolicy.Entry{}

func _(v bootpolicy.State) { x := bootpolicy.Entry{State: v}; v = *same(&v, &x.State) }
func _(v string)           { x := bootpolicy.Entry{From: v}; v = *same(&v, &x.From) }
func _(v time.Time)        { x := bootpolicy.Entry{Added: v}; v = *same(&v, &x.Added) }
func _(v time.Time)        { x := bootpolicy.Entry{Expires: v}; v = *same(&v, &x.Expires) }

var _ func(*bootpolicy.Entry) string = (*bootpolicy.Entry).String
var _ map[bootpolicy.Finding]bool
var _ = bootpolicy.Finding{}

func _(v bootpolicy.Check) { x := bootpolicy.Finding{Check: v}; v = *same(&v, &x.Check) }
func _(v bootpolicy.Mode)  { x := bootpolicy.Finding{Mode: v}; v = *same(&v, &x.Mode) }
func _(v attest.Rule)      { x := bootpolicy.Finding{Rule: v}; v = *same(&v, &x.Rule) }
func _(v *int)             { x := bootpolicy.Finding{PCR: v}; v = *same(&v, &x.PCR) }
func _(v int)              { x := bootpolicy.Finding{Event: v}; v = *same(&v, &x.Event) }
func _(v string)           { x := bootpolicy.Finding{Component: v}; v = *same(&v, &x.Component) }
func _(v string)           { x := bootpolicy.Finding{Text: v}; v = *same(&v, &x.Text) }

var _ func(attest.Selection, [32]byte) *bootpolicy.State = bootpolicy.FromDigest

func _()                   { x := bootpolicy.MaxComponents; var _ *int = &x }
func _()                   { x := bootpolicy.MaxEntries; var _ *int = &x }
func _()                   { x := bootpolicy.MaxListed; var _ *int = &x }
func _(x *bootpolicy.Mode) { _ = (*string)(x) }
func _()                   { x := bootpolicy.Monitor; var _ *bootpolicy.Mode = &x }

var _ = map[bool]string{bootpolicy.Monitor == "monitor": "as it was", false: "another value"}
var _ map[bootpolicy.Move]bool
var _ = bootpolicy.Move{}

func _(v int)    { x := bootpolicy.Move{PCR: v}; v = *same(&v, &x.PCR) }
func _(v string) { x := bootpolicy.Move{Component: v}; v = *same(&v, &x.Component) }
func _(v string) { x := bootpolicy.Move{Text: v}; v = *same(&v, &x.Text) }

var _ func(*bootpolicy.State, *bootpolicy.State) []bootpolicy.Move = bootpolicy.Moves
var _ map[bootpolicy.Needs]bool
var _ = bootpolicy.Needs{}

func _(v bool) { x := bootpolicy.Needs{Digest: v}; v = *same(&v, &x.Digest) }
func _(v bool) { x := bootpolicy.Needs{Log: v}; v = *same(&v, &x.Log) }

var _ func(attest.Selection) *bootpolicy.State = bootpolicy.NothingQuoted
var _ func(attest.Selection, [][]byte, [32]byte, []byte) (*bootpolicy.State, error) = bootpolicy.Observe

func _() { x := bootpolicy.Off; var _ *bootpolicy.Mode = &x }

var _ = map[bool]string{bootpolicy.Off == "off": "as it was", false: "another value"}

func _() { x := bootpolicy.PCRValues; var _ *bootpolicy.Check = &x }

var _ = map[bool]string{bootpolicy.PCRValues == "pcr-values": "as it was", false: "another value"}
var _ func(string) (bootpolicy.Mode, error) = bootpolicy.ParseMode
var _ = bootpolicy.Policy{}

func _(v bootpolicy.Mode) { x := bootpolicy.Policy{PCRValues: v}; v = *same(&v, &x.PCRValues) }
func _(v bootpolicy.Mode) { x := bootpolicy.Policy{SecureBoot: v}; v = *same(&v, &x.SecureBoot) }
func _(v bootpolicy.Mode) {
	x := bootpolicy.Policy{SecureBootKeys: v}
	v = *same(&v, &x.SecureBootKeys)
}
func _(v bootpolicy.Mode) {
	x := bootpolicy.Policy{BootComponents: v}
	v = *same(&v, &x.BootComponents)
}
func _(v []bootpolicy.Baseline) { x := bootpolicy.Policy{Baselines: v}; v = *same(&v, &x.Baselines) }
func _(v []string)              { x := bootpolicy.Policy{HostDigests: v}; v = *same(&v, &x.HostDigests) }

var _ func(*bootpolicy.Policy) bool = (*bootpolicy.Policy).EnforcesLog
var _ func(*bootpolicy.Policy, *bootpolicy.State, time.Time) *bootpolicy.Verdict = (*bootpolicy.Policy).Judge
var _ func(*bootpolicy.Policy) bootpolicy.Needs = (*bootpolicy.Policy).Needs

func _() { x := bootpolicy.SecureBoot; var _ *bootpolicy.Check = &x }

var _ = map[bool]string{bootpolicy.SecureBoot == "secure-boot": "as it was", false: "another value"}

func _() { x := bootpolicy.SecureBootKeys; var _ *bootpolicy.Check = &x }

var _ = map[bool]string{bootpolicy.SecureBootKeys == "secure-boot-keys": "as it was", false: "another value"}
var _ = bootpolicy.State{}

func _(v string)   { x := bootpolicy.State{Bank: v}; v = *same(&v, &x.Bank) }
func _(v []int)    { x := bootpolicy.State{PCRs: v}; v = *same(&v, &x.PCRs) }
func _(v []string) { x := bootpolicy.State{Values: v}; v = *same(&v, &x.Values) }
func _(v string)   { x := bootpolicy.State{PCRDigest: v}; v = *same(&v, &x.PCRDigest) }
func _(v bool)     { x := bootpolicy.State{Log: v}; v = *same(&v, &x.Log) }
func _(v eventlog.SecureBootState) {
	x := bootpolicy.State{SecureBoot: v}
	v = *same(&v, &x.SecureBoot)
}
func _(v string)                 { x := bootpolicy.State{SecureBootReason: v}; v = *same(&v, &x.SecureBootReason) }
func _(v map[string]string)      { x := bootpolicy.State{Keys: v}; v = *same(&v, &x.Keys) }
func _(v []bootpolicy.Component) { x := bootpolicy.State{Components: v}; v = *same(&v, &x.Components) }
func _(v bool)                   { x := bootpolicy.State{MoreComponents: v}; v = *same(&v, &x.MoreComponents) }

var _ func(*bootpolicy.State) string = (*bootpolicy.State).ID
var _ func(*bootpolicy.State) bool = (*bootpolicy.State).QuotesNothing
var _ func(*bootpolicy.State, *bootpolicy.State) bool = (*bootpolicy.State).SameValues
var _ func(*bootpolicy.State) attest.Selection = (*bootpolicy.State).Selection
var _ func(*bootpolicy.State) string = (*bootpolicy.State).Unmeasured
var _ func(attest.Selection, [][]byte, [32]byte, error) (*bootpolicy.State, error) = bootpolicy.Unexplained
var _ = bootpolicy.Verdict{}

func _(v bool)                 { x := bootpolicy.Verdict{Accepted: v}; v = *same(&v, &x.Accepted) }
func _(v time.Time)            { x := bootpolicy.Verdict{Until: v}; v = *same(&v, &x.Until) }
func _(v []bootpolicy.Finding) { x := bootpolicy.Verdict{Findings: v}; v = *same(&v, &x.Findings) }
func _(v []bootpolicy.Check)   { x := bootpolicy.Verdict{WouldRefuse: v}; v = *same(&v, &x.WouldRefuse) }

var _ func(*bootpolicy.Verdict) error = (*bootpolicy.Verdict).Err
