// SPDX-License-Identifier: Apache-2.0

package names

import (
	context "context"
	tls "crypto/tls"
	x509 "crypto/x509"
	probe "funlab.casa/omen/install/probe"
	time "time"
)

var _ func(string, int) string = probe.Address
var _ func(context.Context, probe.Target, *tls.Certificate) error = probe.Agent
var _ = probe.AgentStatus{}

func _(v probe.Verdict) { x := probe.AgentStatus{Verdict: v}; v = *same(&v, &x.Verdict) }
func _(v string)        { x := probe.AgentStatus{Reason: v}; v = *same(&v, &x.Reason) }
func _(v bool)          { x := probe.AgentStatus{Push: v}; v = *same(&v, &x.Push) }
func _(v string)        { x := probe.AgentStatus{IP: v}; v = *same(&v, &x.IP) }
func _(v int)           { x := probe.AgentStatus{Port: v}; v = *same(&v, &x.Port) }
func _(v int)           { x := probe.AgentStatus{Count: v}; v = *same(&v, &x.Count) }
func _(v time.Time)     { x := probe.AgentStatus{LastAttested: v}; v = *same(&v, &x.LastAttested) }
func _(v string)        { x := probe.AgentStatus{TPMPolicy: v}; v = *same(&v, &x.TPMPolicy) }
func _(v string)        { x := probe.AgentStatus{Metadata: v}; v = *same(&v, &x.Metadata) }
func _(v string)        { x := probe.AgentStatus{V: v}; v = *same(&v, &x.V) }
func _(v bool)          { x := probe.AgentStatus{HasRuntimePolicy: v}; v = *same(&v, &x.HasRuntimePolicy) }
func _(v bool)          { x := probe.AgentStatus{HasBootPolicy: v}; v = *same(&v, &x.HasBootPolicy) }
func _(v []string)      { x := probe.AgentStatus{HashAlgs: v}; v = *same(&v, &x.HashAlgs) }
func _(v []string)      { x := probe.AgentStatus{EncryptionAlgs: v}; v = *same(&v, &x.EncryptionAlgs) }
func _(v []string)      { x := probe.AgentStatus{SigningAlgs: v}; v = *same(&v, &x.SigningAlgs) }

var _ func(probe.AgentStatus) string = probe.AgentStatus.String

func _(x *probe.Answer) { _ = (*int)(x) }

var _ func(error) probe.Answer = probe.AnswerOf
var _ map[probe.Attestation]bool
var _ = probe.Attestation{}

func _(v probe.State) { x := probe.Attestation{State: v}; v = *same(&v, &x.State) }
func _(v string)      { x := probe.Attestation{Status: v}; v = *same(&v, &x.Status) }
func _(v int)         { x := probe.Attestation{Count: v}; v = *same(&v, &x.Count) }
func _(v int64)       { x := probe.Attestation{Last: v}; v = *same(&v, &x.Last) }
func _(v string)      { x := probe.Attestation{Interval: v}; v = *same(&v, &x.Interval) }
func _(v string)      { x := probe.Attestation{Event: v}; v = *same(&v, &x.Event) }

var _ func(probe.Attestation) bool = probe.Attestation.GivenUp
var _ func(probe.Attestation) bool = probe.Attestation.Goes
var _ func(probe.Attestation, time.Time) error = probe.Attestation.Healthy
var _ func(probe.Attestation) time.Duration = probe.Attestation.MaxInterval
var _ func(probe.Attestation) bool = probe.Attestation.Pushes
var _ func(probe.Attestation, time.Time) bool = probe.Attestation.WorkedAt
var _ func(context.Context, func(context.Context) error, func(context.Context) error, map[probe.Answer]time.Duration) error = probe.Await
var _ func(context.Context, probe.Target) error = probe.AwaitServed
var _ = probe.Client{}
var _ func(*probe.Client, context.Context, string) (probe.AgentStatus, error) = (*probe.Client).Agent
var _ func(*probe.Client, context.Context, string) (probe.Attestation, error) = (*probe.Client).AgentState
var _ func(*probe.Client, context.Context) (map[string]probe.AgentStatus, error) = (*probe.Client).Agents
var _ func(*probe.Client, context.Context, string) (string, error) = (*probe.Client).EndorsementKey
var _ func(*probe.Client, context.Context) (map[string]string, error) = (*probe.Client).Failing
var _ func(*probe.Client, context.Context) (*probe.Session, error) = (*probe.Client).Open
var _ func(*probe.Client, context.Context, string) error = (*probe.Client).Reactivate
var _ func(*probe.Client, context.Context, string) (probe.Registration, error) = (*probe.Client).Registration
var _ func(*probe.Client, context.Context, string, any) error = (*probe.Client).Results
var _ func(*probe.Client, context.Context) (probe.Versions, error) = (*probe.Client).Version
var _ func(context.Context, probe.Target) error = probe.Closed
var _ func(context.Context, probe.Target) error = probe.Demands
var _ *error = &probe.ErrNotRefused
var _ *error = &probe.ErrNotTLS
var _ *error = &probe.ErrOpen
var _ *error = &probe.ErrUnknownCA
var _ func(context.Context, string) error = probe.Listens

func _() { x := probe.Mute; var _ *probe.Answer = &x }
func _() { x := probe.MySQL; var _ *string = &x }

var _ = map[bool]string{probe.MySQL == "mysql://": "as it was", false: "another value"}

func _() { x := probe.NATS; var _ *string = &x }

var _ = map[bool]string{probe.NATS == "nats://": "as it was", false: "another value"}
var _ func(probe.Target, *tls.Certificate) (*probe.Client, error) = probe.NewClient
var _ func(error) bool = probe.NotFound

func _() { x := probe.Other; var _ *probe.Answer = &x }

var _ func(context.Context, string, string, any) error = probe.PlainResults
var _ func(context.Context, string) (probe.Versions, error) = probe.PlainVersion
var _ func(string) int = probe.Port

func _() { x := probe.Postgres; var _ *string = &x }

var _ = map[bool]string{probe.Postgres == "postgres://": "as it was", false: "another value"}
var _ func(context.Context, string, *x509.Certificate) (*x509.Certificate, error) = probe.Presented

func _() { x := probe.Proxy; var _ *string = &x }

var _ = map[bool]string{probe.Proxy == "proxy://": "as it was", false: "another value"}
var _ func(context.Context, string, func(context.Context) error) error = probe.Ready

func _() { x := probe.Refused; var _ *probe.Answer = &x }

var _ func(context.Context, probe.Target, tls.Certificate) error = probe.Refuses
var _ map[probe.Registration]bool
var _ = probe.Registration{}

func _(v string) { x := probe.Registration{IP: v}; v = *same(&v, &x.IP) }
func _(v int)    { x := probe.Registration{Port: v}; v = *same(&v, &x.Port) }
func _(v string) { x := probe.Registration{Certificate: v}; v = *same(&v, &x.Certificate) }

var _ func(probe.Registration, []byte) (probe.Target, error) = probe.Registration.Target
var _ map[probe.Request]bool
var _ = probe.Request{}

func _(v string) { x := probe.Request{Method: v}; v = *same(&v, &x.Method) }
func _(v string) { x := probe.Request{Path: v}; v = *same(&v, &x.Path) }
func _(v any)    { x := probe.Request{Body: v}; v = *same(&v, &x.Body) }
func _(v string) { x := probe.Request{Version: v}; v = *same(&v, &x.Version) }
func _(v int64)  { x := probe.Request{Limit: v}; v = *same(&v, &x.Limit) }
func _()         { x := probe.Right; var _ *probe.Answer = &x }
func _()         { x := probe.SMTP; var _ *string = &x }

var _ = map[bool]string{probe.SMTP == "smtp://": "as it was", false: "another value"}
var _ func(*x509.Certificate) string = probe.Serial
var _ func(context.Context, probe.Target) error = probe.Served
var _ func(context.Context, probe.Target, *tls.Certificate) error = probe.Server
var _ = probe.Session{}
var _ func(*probe.Session) = (*probe.Session).Close
var _ func(*probe.Session, context.Context, probe.Request, any) error = (*probe.Session).Do

func _()               { x := probe.Silent; var _ *probe.Answer = &x }
func _(x *probe.State) { _ = (*int)(x) }

var _ func(probe.State) string = probe.State.String
var _ map[probe.StatusError]bool
var _ = probe.StatusError{}

func _(v string) { x := probe.StatusError{Method: v}; v = *same(&v, &x.Method) }
func _(v string) { x := probe.StatusError{URL: v}; v = *same(&v, &x.URL) }
func _(v int)    { x := probe.StatusError{Status: v}; v = *same(&v, &x.Status) }

var _ func(*probe.StatusError) string = (*probe.StatusError).Error
var _ = probe.Target{}

func _(v string)            { x := probe.Target{Address: v}; v = *same(&v, &x.Address) }
func _(v *x509.Certificate) { x := probe.Target{Leaf: v}; v = *same(&v, &x.Leaf) }
func _(v []byte)            { x := probe.Target{Bundle: v}; v = *same(&v, &x.Bundle) }
func _(v bool)              { x := probe.Target{Apart: v}; v = *same(&v, &x.Apart) }

var _ func(probe.Target) error = probe.Target.HasName

func _(x *probe.Verdict) { _ = (*string)(x) }
func _()                 { x := probe.VerdictAttested; var _ *probe.Verdict = &x }

var _ = map[bool]string{probe.VerdictAttested == "attested": "as it was", false: "another value"}

func _() { x := probe.VerdictFailed; var _ *probe.Verdict = &x }

var _ = map[bool]string{probe.VerdictFailed == "failed": "as it was", false: "another value"}

func _() { x := probe.VerdictGivenUp; var _ *probe.Verdict = &x }

var _ = map[bool]string{probe.VerdictGivenUp == "given-up": "as it was", false: "another value"}

func _() { x := probe.VerdictPending; var _ *probe.Verdict = &x }

var _ = map[bool]string{probe.VerdictPending == "pending": "as it was", false: "another value"}

func _() { x := probe.VerdictRetrying; var _ *probe.Verdict = &x }

var _ = map[bool]string{probe.VerdictRetrying == "retrying": "as it was", false: "another value"}

func _() { x := probe.VerdictTerminating; var _ *probe.Verdict = &x }

var _ = map[bool]string{probe.VerdictTerminating == "terminating": "as it was", false: "another value"}

func _() { x := probe.VerdictTimedOut; var _ *probe.Verdict = &x }

var _ = map[bool]string{probe.VerdictTimedOut == "timed-out": "as it was", false: "another value"}

func _() { x := probe.VerdictUnknown; var _ *probe.Verdict = &x }

var _ = map[bool]string{probe.VerdictUnknown == "unknown": "as it was", false: "another value"}
var _ = probe.Versions{}

func _(v string)   { x := probe.Versions{Current: v}; v = *same(&v, &x.Current) }
func _(v string)   { x := probe.Versions{One: v}; v = *same(&v, &x.One) }
func _(v []string) { x := probe.Versions{Supported: v}; v = *same(&v, &x.Supported) }

var _ func(probe.Versions) bool = probe.Versions.Known
var _ map[probe.WrongLeafError]bool
var _ = probe.WrongLeafError{}

func _(v string) { x := probe.WrongLeafError{Served: v}; v = *same(&v, &x.Served) }
func _(v string) { x := probe.WrongLeafError{Installed: v}; v = *same(&v, &x.Installed) }

var _ func(*probe.WrongLeafError) string = (*probe.WrongLeafError).Error
