// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/rollout"
)

// executeSecondPlan executes a plan that retries hosts of an earlier plan, and replaces their results. The
// returned error covers the hosts of all plans. ifLocked says what was not done if the fleet is locked.
func executeSecondPlan(p *plan.Plan, diff *planner.Diff, output *applyOutput, ifLocked string) error {
	for _, d := range diff.Hosts {
		output.Hosts = slices.DeleteFunc(output.Hosts, func(result *rollout.Result) bool { return result.Host == d.Host })
	}
	err := p.Execute()
	switch {
	// Do not wrap a LockContentionError, because the caller would then report that nothing was changed.
	case errors.As(err, new(openbao.LockContentionError)):
		return errors.New(ifLocked + ": " + err.Error())
	case err != nil && !errors.As(err, new(*rollout.Error)):
		return err
	}
	return rollout.CollectErrors(output.Hosts)
}
