// SPDX-License-Identifier: Apache-2.0

package names

import (
	report "funlab.casa/omen/attest/report"
	time "time"
)

var _ map[report.Alarm]bool
var _ = report.Alarm{}

func _(v string)    { x := report.Alarm{Kind: v}; v = *same(&v, &x.Kind) }
func _(v string)    { x := report.Alarm{Level: v}; v = *same(&v, &x.Level) }
func _(v time.Time) { x := report.Alarm{Since: v}; v = *same(&v, &x.Since) }

var _ map[report.Certificate]bool
var _ = report.Certificate{}

func _(v string)       { x := report.Certificate{Name: v}; v = *same(&v, &x.Name) }
func _(v string)       { x := report.Certificate{Serial: v}; v = *same(&v, &x.Serial) }
func _(v report.State) { x := report.Certificate{State: v}; v = *same(&v, &x.State) }
func _()               { x := report.CheckInInterval; var _ *time.Duration = &x }

var _ func([]byte) (*report.Report, error) = report.Decode
var _ func([]byte) string = report.Digest

func _() { x := report.MaxSize; var _ *int = &x }
func _() { x := report.NotAsked; var _ *report.State = &x }

var _ = map[bool]string{report.NotAsked == "not-asked": "as it was", false: "another value"}

func _() { x := report.NotServed; var _ *report.State = &x }

var _ = map[bool]string{report.NotServed == "not-served": "as it was", false: "another value"}
var _ func(string, string) string = report.Path
var _ = report.Report{}

func _(v string)               { x := report.Report{Version: v}; v = *same(&v, &x.Version) }
func _(v string)               { x := report.Report{Document: v}; v = *same(&v, &x.Document) }
func _(v []report.Certificate) { x := report.Report{Certificates: v}; v = *same(&v, &x.Certificates) }
func _(v []string)             { x := report.Report{Roots: v}; v = *same(&v, &x.Roots) }
func _(v []string)             { x := report.Report{SystemRoots: v}; v = *same(&v, &x.SystemRoots) }
func _(v bool)                 { x := report.Report{TrustsAnyName: v}; v = *same(&v, &x.TrustsAnyName) }
func _(v []report.Secret)      { x := report.Report{Secrets: v}; v = *same(&v, &x.Secrets) }
func _(v bool)                 { x := report.Report{Quarantines: v}; v = *same(&v, &x.Quarantines) }
func _(v []report.Alarm)       { x := report.Report{Alarms: v}; v = *same(&v, &x.Alarms) }
func _(v bool)                 { x := report.Report{PushAgent: v}; v = *same(&v, &x.PushAgent) }
func _(v map[string]string) {
	x := report.Report{KeylimeSettings: v}
	v = *same(&v, &x.KeylimeSettings)
}

var _ func(*report.Report, string) (report.Alarm, bool) = (*report.Report).Alarm
var _ func(*report.Report) error = (*report.Report).Check
var _ func(*report.Report, string) (report.Certificate, bool) = (*report.Report).Find
var _ func(*report.Report) bool = (*report.Report).HasPushAgent
var _ map[report.Secret]bool
var _ = report.Secret{}

func _(v string)             { x := report.Secret{Name: v}; v = *same(&v, &x.Name) }
func _(v report.SecretState) { x := report.Secret{State: v}; v = *same(&v, &x.State) }
func _()                     { x := report.SecretAbsent; var _ *report.SecretState = &x }

var _ = map[bool]string{report.SecretAbsent == "absent": "as it was", false: "another value"}

func _() { x := report.SecretFailed; var _ *report.SecretState = &x }

var _ = map[bool]string{report.SecretFailed == "failed": "as it was", false: "another value"}

func _() { x := report.SecretPresent; var _ *report.SecretState = &x }

var _ = map[bool]string{report.SecretPresent == "present": "as it was", false: "another value"}

func _(x *report.SecretState) { _ = (*string)(x) }
func _()                      { x := report.SecretsCheckInInterval; var _ *time.Duration = &x }
func _()                      { x := report.Served; var _ *report.State = &x }

var _ = map[bool]string{report.Served == "served": "as it was", false: "another value"}

func _(x *report.State) { _ = (*string)(x) }

var _ func(string) bool = report.ValidName
