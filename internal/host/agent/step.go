// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
)

// Step is one of the steps of a renewal. The same words stand in errors, logs,
// status and documentation.
type Step string

// The steps, in their order.
const (
	StepTPM       Step = "tpm"
	StepKey       Step = "key"
	StepChallenge Step = "challenge"
	StepLogin     Step = "login"
	StepSign      Step = "sign"
	StepCheck     Step = "check"
	StepInstall   Step = "install"
	StepReload    Step = "reload"
	StepProbe     Step = "probe"
)

// Steps lists the steps in their order.
func Steps() []Step {
	return []Step{StepTPM, StepKey, StepChallenge, StepLogin, StepSign, StepCheck, StepInstall, StepReload, StepProbe}
}

// StepError says at which step a renewal ended and what serves now.
type StepError struct {
	Step        Step
	Certificate string // its name, where the step concerns one
	Err         error
	RolledBack  bool         // the set that served before is in place and served again
	TPMID       attest.TPMID // this host's, where the server was told
}

// Error names the step, the certificate and the cause.
func (e *StepError) Error() string {
	where := string(e.Step)
	if e.Certificate != "" {
		where += " " + e.Certificate
	}
	if e.RolledBack {
		return fmt.Sprintf("%s: %v (rolled back to the previous certificates)", where, e.Err)
	}
	return fmt.Sprintf("%s: %v", where, e.Err)
}

// Unwrap gives the cause.
func (e *StepError) Unwrap() error { return e.Err }

// LogAttrs returns the fields of this error for the journal.
func (e *StepError) LogAttrs() []slog.Attr {
	attrs := []slog.Attr{slog.String("step", string(e.Step)), slog.Bool("rolled_back", e.RolledBack)}
	if e.Certificate != "" {
		attrs = append(attrs, slog.String("certificate", e.Certificate))
	}
	if rule := ruleOf(e.Err); rule != "" {
		attrs = append(attrs, slog.String("rule", string(rule)))
	}
	return attrs
}

// stepOf returns the first StepError in err, or an empty one.
func stepOf(err error) *StepError {
	if step, ok := errors.AsType[*StepError](err); ok {
		return step
	}
	return new(StepError)
}

// ruleOf returns the rule by which the auth method refused, or "".
func ruleOf(err error) attest.Rule {
	if server, ok := errors.AsType[*bao.Error](err); ok {
		return server.Rule
	}
	return ""
}

// Refused reports a final no of the server, which only an operator can change.
func Refused(err error) bool {
	server, is := errors.AsType[*bao.Error](err)
	return Unnamed(err) || is && server.Final()
}

// NotServed reports that an installation failed at or after its restarts.
func NotServed(err error) bool {
	return stepOf(err).Step == StepReload || stepOf(err).Step == StepProbe
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// at wraps err with its step; a nil err stays nil, and an error that knows its
// step keeps it.
func at(step Step, certificate string, err error) error {
	if err == nil || errors.As(err, new(*StepError)) {
		return err
	}
	return &StepError{Step: step, Certificate: certificate, Err: err}
}

// each calls do for every element, until one fails.
func each[T any](all []T, do func(T) error) error {
	for _, one := range all {
		if err := do(one); err != nil {
			return err
		}
	}
	return nil
}

// failure describes an error for the Record.
func (a *Agent) failure(err error) *Failure {
	if err == nil {
		return nil
	}
	return &Failure{
		Step: stepOf(err).Step, RolledBack: stepOf(err).RolledBack, Rule: string(ruleOf(err)),
		Message: err.Error(), Remedy: a.Hint(err), Refused: result(err) == RenewalRefused,
	}
}

// stopwatch adds up the time of each step, and the commands to the TPM.
type stopwatch struct {
	spent    map[Step]time.Duration
	commands map[string]int
	step     Step // the current one; "" before the first
	since    time.Time
	tell     func(Step) // is called when a step begins; may be nil
}

func newStopwatch(tell func(Step)) *stopwatch {
	return &stopwatch{spent: map[Step]time.Duration{}, commands: map[string]int{}, since: time.Now(), tell: tell}
}

// begin adds the time so far to the current step, and goes on with this one.
func (w *stopwatch) begin(step Step) {
	if w.step != "" {
		w.spent[w.step] += time.Since(w.since)
	}
	if w.since = time.Now(); w.step != step && w.tell != nil {
		w.tell(step)
	}
	w.step = step
}
