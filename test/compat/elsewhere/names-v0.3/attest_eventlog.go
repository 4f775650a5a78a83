// SPDX-License-Identifier: Apache-2.0

package names

import (
	attest "funlab.casa/omen/attest"
	eventlog "funlab.casa/omen/attest/eventlog"
	iter "iter"
)

var _ = eventlog.Component{}

func _(v int)    { x := eventlog.Component{Event: v}; v = *same(&v, &x.Event) }
func _(v int)    { x := eventlog.Component{PCR: v}; v = *same(&v, &x.PCR) }
func _(v []byte) { x := eventlog.Component{Digest: v}; v = *same(&v, &x.Digest) }
func _(v bool)   { x := eventlog.Component{Loader: v}; v = *same(&v, &x.Loader) }
func _(v string) { x := eventlog.Component{Name: v}; v = *same(&v, &x.Name) }
func _()         { x := eventlog.DB; var _ *string = &x }

var _ = map[bool]string{eventlog.DB == "db": "as it was", false: "another value"}

func _() { x := eventlog.DBX; var _ *string = &x }

var _ = map[bool]string{eventlog.DBX == "dbx": "as it was", false: "another value"}
var _ = eventlog.Event{}

func _(v int)    { x := eventlog.Event{Index: v}; v = *same(&v, &x.Index) }
func _(v int)    { x := eventlog.Event{PCR: v}; v = *same(&v, &x.PCR) }
func _(v uint32) { x := eventlog.Event{Type: v}; v = *same(&v, &x.Type) }
func _(v []byte) { x := eventlog.Event{Digest: v}; v = *same(&v, &x.Digest) }
func _(v []byte) { x := eventlog.Event{Data: v}; v = *same(&v, &x.Data) }

var _ func(eventlog.Event) bool = eventlog.Event.Extends
var _ func(int) bool = eventlog.Explained

func _() { x := eventlog.KEK; var _ *string = &x }

var _ = map[bool]string{eventlog.KEK == "KEK": "as it was", false: "another value"}
var _ = eventlog.Log{}
var _ func(*eventlog.Log, attest.Selection, [][]byte) (*eventlog.Proven, error) = (*eventlog.Log).Against
var _ func(*eventlog.Log) iter.Seq[eventlog.Event] = (*eventlog.Log).Events
var _ func(*eventlog.Log) byte = (*eventlog.Log).Locality
var _ func(*eventlog.Log, int) ([]byte, int) = (*eventlog.Log).Replay

func _() { x := eventlog.MaxName; var _ *int = &x }
func _() { x := eventlog.PK; var _ *string = &x }

var _ = map[bool]string{eventlog.PK == "PK": "as it was", false: "another value"}
var _ func([]byte, string) (*eventlog.Log, error) = eventlog.Parse
var _ map[eventlog.Proven]bool
var _ = eventlog.Proven{}
var _ func(*eventlog.Proven, int) ([]eventlog.Component, bool) = (*eventlog.Proven).Components
var _ func(*eventlog.Proven, int) bool = (*eventlog.Proven).Covers
var _ func(*eventlog.Proven) eventlog.SecureBoot = (*eventlog.Proven).SecureBoot
var _ = eventlog.SecureBoot{}

func _(v eventlog.SecureBootState) { x := eventlog.SecureBoot{State: v}; v = *same(&v, &x.State) }
func _(v string)                   { x := eventlog.SecureBoot{Reason: v}; v = *same(&v, &x.Reason) }
func _(v map[string][32]byte)      { x := eventlog.SecureBoot{Keys: v}; v = *same(&v, &x.Keys) }
func _()                           { x := eventlog.SecureBootOff; var _ *eventlog.SecureBootState = &x }

var _ = map[bool]string{eventlog.SecureBootOff == "off": "as it was", false: "another value"}

func _() { x := eventlog.SecureBootOn; var _ *eventlog.SecureBootState = &x }

var _ = map[bool]string{eventlog.SecureBootOn == "on": "as it was", false: "another value"}

func _(x *eventlog.SecureBootState) { _ = (*string)(x) }
func _()                            { x := eventlog.SecureBootUnknown; var _ *eventlog.SecureBootState = &x }

var _ = map[bool]string{eventlog.SecureBootUnknown == "unknown": "as it was", false: "another value"}
