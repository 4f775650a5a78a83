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
	baoErr, ok := errors.AsType[*bao.Error](err)
	return Unnamed(err) || ok && baoErr.Final()
}

// NotServed reports that an installation failed at or after its restarts.
func NotServed(err error) bool {
	return step.ErrorOf(err).Step == StepReload || step.ErrorOf(err).Step == StepProbe
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// forEach calls do for every element, until one fails.
func forEach[T any](items []T, fn func(T) error) error {
	for _, item := range items {
		if err := fn(item); err != nil {
			return err
		}
	}
	return nil
}

// describeFailure describes an error for the Record.
func (a *Agent) describeFailure(err error) *Failure {
	if err == nil {
		return nil
	}
	return &Failure{
		Step: step.ErrorOf(err).Step, RolledBack: step.ErrorOf(err).RolledBack, Rule: string(step.RuleOf(err)),
		Message: err.Error(), Remedy: a.Hint(err), Refused: resultOf(err) == RenewalRefused,
	}
}

// stopwatch adds up the time of each step, and the commands to the TPM.
type stopwatch struct {
	durations map[Step]time.Duration
	commands  map[string]int
	step      Step // the current one; "" before the first
	startedAt time.Time
	onStep    func(Step) // is called when a step begins; may be nil
}

func newStopwatch(onStep func(Step)) *stopwatch {
	return &stopwatch{durations: map[Step]time.Duration{}, commands: map[string]int{}, startedAt: time.Now(), onStep: onStep}
}

// begin adds the time so far to the current step, and goes on with this one.
func (w *stopwatch) begin(step Step) {
	if w.step != "" {
		w.durations[w.step] += time.Since(w.startedAt)
	}
	if w.startedAt = time.Now(); w.step != step && w.onStep != nil {
		w.onStep(step)
	}
	w.step = step
}
