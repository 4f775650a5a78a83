// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"io"

	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// runPlan confirms and executes a plan, and then prints the result.
func (s *session) runPlan(plan *plan.Plan, yes bool) error {
	if err := s.executePlan(plan, yes, "Continue?"); err != nil {
		return err
	}
	return showResult(s, plan, printCompletedSteps)
}

// executePlan prints a plan, asks once for confirmation, and executes it.
func (s *session) executePlan(plan *plan.Plan, yes bool, question string) error {
	if err := plan.Err(); err != nil {
		return err
	}
	printEach(s.stderr, "  %s\n", stepDescriptions(plan))
	printEach(s.stderr, "note: %s\n", plan.Notes)
	printEach(s.stderr, "WARNING: %s\n", plan.Warnings)
	if err := s.confirm(yes || len(plan.Steps) == 0, question); err != nil {
		return err
	}
	return s.executeConfirmed(plan)
}

// executeConfirmed executes a plan that the operator has confirmed. After a failure, it prints which
// steps were completed.
func (s *session) executeConfirmed(plan *plan.Plan) error {
	plan.OnWait = func() { termsafe.Fprintf(s.stderr, "waiting for another operator to finish changing the fleet\n") }
	if err := plan.Execute(); err != nil {
		for _, step := range plan.Steps {
			state := "not done"
			if step.Done {
				state = "done"
			}
			termsafe.Fprintf(s.stderr, "  %s: %s\n", state, step.Description)
		}
		return errhint.Errorf(cmp.Or(errhint.Of(err), "fix the error above")+", then run the same command again to continue", "%w", err)
	}
	return nil
}

func stepDescriptions(plan *plan.Plan) (descriptions []string) {
	for _, step := range plan.Steps {
		descriptions = append(descriptions, step.Description)
	}
	return descriptions
}

func printCompletedSteps(w io.Writer, plan *plan.Plan) {
	if len(plan.Steps) == 0 {
		termsafe.Fprintf(w, "nothing to do\n")
		return
	}
	termsafe.Fprintf(w, "done\n")
}

// printCommands prints a plan as bao commands, for operators who have only the bao CLI or want to
// review each request.
func (s *session) printCommands(plan *plan.Plan) error {
	if err := plan.Err(); err != nil {
		return err
	}
	lines := plan.Commands()
	if s.fileNamespace != nil && len(lines) > 0 {
		termsafe.Fprintf(s.stdout, "%s\n", exportNamespace(s.fileNamespace))
	}
	for _, line := range lines {
		termsafe.Fprintf(s.stdout, "%s\n", termsafe.Text(line))
	}
	return nil
}
