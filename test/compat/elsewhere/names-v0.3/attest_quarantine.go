// SPDX-License-Identifier: Apache-2.0

package names

import (
	attest "funlab.casa/omen/attest"
	quarantine "funlab.casa/omen/attest/quarantine"
)

func _() { x := quarantine.Already; var _ *quarantine.Outcome = &x }

var _ = map[bool]string{quarantine.Already == "already-quarantined": "as it was", false: "another value"}
var _ map[quarantine.Answer]bool
var _ = quarantine.Answer{}

func _(v quarantine.Outcome) { x := quarantine.Answer{Outcome: v}; v = *same(&v, &x.Outcome) }
func _(v string)             { x := quarantine.Answer{Host: v}; v = *same(&v, &x.Host) }

var _ func(*quarantine.Answer) error = (*quarantine.Answer).Check

func _() { x := quarantine.Disabled; var _ *quarantine.Outcome = &x }

var _ = map[bool]string{quarantine.Disabled == "disabled": "as it was", false: "another value"}

func _() { x := quarantine.Done; var _ *quarantine.Outcome = &x }

var _ = map[bool]string{quarantine.Done == "quarantined": "as it was", false: "another value"}

func _() { x := quarantine.Enabled; var _ *quarantine.Outcome = &x }

var _ = map[bool]string{quarantine.Enabled == "just-enabled": "as it was", false: "another value"}

func _(x *quarantine.Outcome) { _ = (*string)(x) }
func _()                      { x := quarantine.Own; var _ *quarantine.Outcome = &x }

var _ = map[bool]string{quarantine.Own == "own-tpm": "as it was", false: "another value"}
var _ func(string) string = quarantine.Path

func _() { x := quarantine.PerHour; var _ *int = &x }

var _ map[quarantine.Request]bool
var _ = quarantine.Request{}

func _(v attest.TPMID) { x := quarantine.Request{TPMID: v}; v = *same(&v, &x.TPMID) }
func _(v string)       { x := quarantine.Request{Reason: v}; v = *same(&v, &x.Reason) }
func _(v int)          { x := quarantine.Request{FailingFor: v}; v = *same(&v, &x.FailingFor) }
func _()               { x := quarantine.Stopped; var _ *quarantine.Outcome = &x }

var _ = map[bool]string{quarantine.Stopped == "stopped": "as it was", false: "another value"}

func _() { x := quarantine.Unknown; var _ *quarantine.Outcome = &x }

var _ = map[bool]string{quarantine.Unknown == "unknown-tpm": "as it was", false: "another value"}
