// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

// Plan is what a command changes, in an order in which it may stop anywhere.
type Plan struct {
	Steps []*Step  `json:"steps"`
	Done  int      `json:"done"`            // how many steps were made
	Notes []string `json:"notes,omitempty"` // what the operator should know

	Waiting func() `json:"-"` // is called once if Do waits for another operator; may be nil

	// Rest is set by Do if more steps could be planned only after this plan was carried out.
	// The operator has not confirmed them yet.
	Rest *Plan `json:"-"`

	bao             *openbao.Client
	lock            *openbao.Lock               // as it was before the plan was made; nil if the plan needs no lock
	lockTTL         time.Duration               // how long the lock outlives a killed program; 0 is a minute
	replan          func(*openbao.Client) *Plan // makes the plan anew; with it, Do waits for the lock
	continueOnError bool                        // a failed step does not stop the others

	deferred bool // the plan only gets the plugin running, see deferRemainingSteps
}

// Step is one part of a plan.
type Step struct {
	Words string `json:"does"`
	Made  bool   `json:"-"`

	dependsOn []*Step // earlier steps of an urgent plan without which this one is skipped
	changes   []openbao.Change
	action    func(*openbao.Client) error // work after the changes that depends on answers; may be nil
	script    []string                    // that work as shell commands
}

func (p *Plan) add(description string, changes ...openbao.Change) *Step {
	step := &Step{Words: description, changes: changes}
	p.Steps = append(p.Steps, step)
	return step
}

func (p *Plan) note(format string, args ...any) {
	p.Notes = append(p.Notes, fmt.Sprintf(format, args...))
}

// Err returns why the plan could not be made. Such a plan must not be shown, and does nothing.
func (p *Plan) Err() error { return p.bao.Err() }

// Do makes the steps. If the plan needs the fleet's lock and another operator was faster, it is
// refused, unless it can wait.
func (p *Plan) Do() error {
	switch {
	case p.Err() != nil || len(p.Steps) == 0:
		return p.Err()
	case p.lock == nil:
		return p.run(p.bao)
	}
	ttl := cmp.Or(p.lockTTL, time.Minute)
	err := p.bao.Locked(p.lock.Revision, ttl, p.run)
	for notified := false; p.replan != nil && errors.As(err, new(openbao.ContendedError)); notified = true {
		lock := cmp.Or(p.bao.Lock(), p.lock)
		if !notified && p.Waiting != nil {
			p.Waiting()
		}
		if lock.BusyUntil == "" || !openbao.Sleep(p.bao.Context(), time.Second/2) {
			err = p.bao.Locked(lock.Revision, ttl, p.runIfUnchanged)
		}
	}
	return err
}

// runIfUnchanged makes the steps if they are still those that the operator has confirmed.
func (p *Plan) runIfUnchanged(bao *openbao.Client) error {
	checkUnchanged(bao, p.Commands(), p.replan(bao).Commands())
	return p.run(bao)
}

func checkUnchanged(bao *openbao.Client, planned, current []string) {
	if !slices.Equal(planned, current) {
		bao.Failf("check the changes, and run it again", "OpenBao was changed since the plan was made; nothing was done")
	}
}

// run returns the first error. Only an urgent plan continues after it, while OpenBao answers.
func (p *Plan) run(bao *openbao.Client) (firstErr error) {
	for _, step := range p.Steps {
		if slices.ContainsFunc(step.dependsOn, func(dependency *Step) bool { return !dependency.Made }) {
			continue
		}
		_, err := applyAll(bao.Try(), step.changes...)
		if err == nil && step.action != nil {
			err = step.action(bao.Try())
		}
		if step.Made, firstErr = err == nil, cmp.Or(firstErr, err); step.Made {
			p.Done++
		} else if !p.continueOnError || openbao.Unreachable(err) {
			break
		}
	}
	return firstErr
}

// addFailingStep adds a step to an urgent plan that will only report why it cannot be made.
func (p *Plan) addFailingStep(description string, err error) {
	p.add(description).action = func(*openbao.Client) error { return err }
}

// applyAll makes changes until one fails, and returns those that were not made.
func applyAll(bao *openbao.Client, changes ...openbao.Change) ([]openbao.Change, error) {
	for i, change := range changes {
		if bao.Make(change); bao.Err() != nil {
			return changes[i:], bao.Err()
		}
	}
	return nil, bao.Err()
}

// Commands returns the plan as bao commands for a POSIX shell.
func (p *Plan) Commands() (lines []string) {
	for _, step := range p.Steps {
		if step.Words != "" {
			lines = append(lines, "# "+termsafe.Line(step.Words))
		}
		lines = slices.Concat(lines, shellCommands(step.changes), step.script)
	}
	return lines
}

func shellCommands(changes []openbao.Change) (lines []string) {
	for _, change := range changes {
		lines = append(lines, change.String())
	}
	return lines
}
