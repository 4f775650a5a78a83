// SPDX-License-Identifier: Apache-2.0

// Package step names the steps of a renewal, and attaches them to errors.
//
// Start with [Wrap], which the agent and its components call wherever a step can fail. The step of
// an error determines the exit code of omen-agent, and appears in logs, metrics and status output.
package step

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
)

// Step is one step of a renewal. Errors, logs, status output and the documentation use the same names.
type Step string

// The steps of a renewal, in order.
const (
	TPM       Step = "tpm"
	Key       Step = "key"
	Challenge Step = "challenge"
	Login     Step = "login"
	Sign      Step = "sign"
	Check     Step = "check"
	Install   Step = "install"
	Reload    Step = "reload"
	Probe     Step = "probe"
)

// Error is an error that records at which step a renewal failed, and whether it was rolled back.
type Error struct {
	Step        Step
	Certificate string // certificate name; "" if the failure is not specific to a certificate
	Err         error
	RolledBack  bool         // whether the previous certificate set is installed and in use again
	TPMID       attest.TPMID // this host's TPM ID, if it was sent to OpenBao
}

// Error returns a message with the step, the certificate and the cause.
func (e *Error) Error() string {
	message := e.prefix() + fmt.Sprint(e.Err)
	if e.RolledBack {
		message += " (rolled back to the previous certificates)"
	}
	return message
}

// prefix names the step and the certificate, unless the cause begins with a job for that certificate's unit,
// as "reload nginx.service: job failed" does.
func (e *Error) prefix() string {
	if e.Certificate == "" {
		return string(e.Step) + ": "
	}
	job, _, _ := strings.Cut(fmt.Sprint(e.Err), ": ")
	_, unit, _ := strings.Cut(job, " ")
	isOwnUnit := strings.HasPrefix(unit, e.Certificate) && strings.HasSuffix(unit, ".service")
	if e.Step == Reload && isOwnUnit {
		return ""
	}
	return string(e.Step) + " " + e.Certificate + ": "
}

// Unwrap returns the underlying error.
func (e *Error) Unwrap() error { return e.Err }

// LogAttrs returns the error's structured fields for the systemd journal.
func (e *Error) LogAttrs() []slog.Attr {
	attrs := []slog.Attr{slog.String("step", string(e.Step)), slog.Bool("rolled_back", e.RolledBack)}
	if e.Certificate != "" {
		attrs = append(attrs, slog.String("certificate", e.Certificate))
	}
	if rule := RuleOf(e.Err); rule != "" {
		attrs = append(attrs, slog.String("rule", string(rule)))
	}
	return attrs
}

// Wrap wraps err in an [*Error]. It returns err unchanged if err is nil or already contains an
// *Error, so the innermost step wins.
func Wrap(step Step, certificate string, err error) error {
	if err == nil || errors.As(err, new(*Error)) {
		return err
	}
	return &Error{Step: step, Certificate: certificate, Err: err}
}

// ErrorOf returns the first [*Error] in err's tree, or an empty Error if there is none.
func ErrorOf(err error) *Error {
	if stepErr, ok := errors.AsType[*Error](err); ok {
		return stepErr
	}
	return new(Error)
}

// RuleOf returns the rule under which the auth method rejected a request. It returns "" for any
// other error.
func RuleOf(err error) attest.Rule {
	if baoErr, ok := errors.AsType[*bao.Error](err); ok {
		return baoErr.Rule
	}
	return ""
}

// Failure is the JSON form of an error, as stored in status.json and shown by "omen-agent status".
type Failure struct {
	Step       Step   `json:"step"`
	Rule       string `json:"rule,omitempty"`       // rule under which the auth method rejected the login
	Refused    bool   `json:"refused,omitempty"`    // whether OpenBao rejected the request, with or without a rule
	Restricted bool   `json:"restricted,omitempty"` // whether the cause is a restriction
	Message    string `json:"message"`
	Hint       string `json:"remedy,omitempty"`
	RolledBack bool   `json:"rolled_back"`
}
