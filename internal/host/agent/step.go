// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"slices"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/step"
)

// These types are defined in package step, so that the agent's components can use them too.
type (
	// Step is one step of a renewal.
	Step = step.Step
	// StepError is an error that records at which step a renewal failed.
	StepError = step.Error
	// Failure is the JSON form of an error.
	Failure = step.Failure
)

// The steps of a renewal, in order.
const (
	StepTPM       = step.TPM
	StepKey       = step.Key
	StepChallenge = step.Challenge
	StepLogin     = step.Login
	StepSign      = step.Sign
	StepCheck     = step.Check
	StepInstall   = step.Install
	StepReload    = step.Reload
	StepProbe     = step.Probe
)

// Steps returns all steps of a renewal, in order.
func Steps() []Step {
	return []Step{StepTPM, StepKey, StepChallenge, StepLogin, StepSign, StepCheck, StepInstall, StepReload, StepProbe}
}

// Refused reports a final no of the server, which only an operator can change.
func Refused(err error) bool {
	server, is := errors.AsType[*bao.Error](err)
	return Unnamed(err) || is && server.Final()
}

// NotServed reports that an installation failed at or after its restarts.
func NotServed(err error) bool {
	return step.ErrorOf(err).Step == StepReload || step.ErrorOf(err).Step == StepProbe
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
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
		Step: step.ErrorOf(err).Step, RolledBack: step.ErrorOf(err).RolledBack, Rule: string(step.RuleOf(err)),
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
