// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"io"
	"maps"
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

// offerMoves shows a second plan that takes hosts from the fleet of another OpenBao, and applies it if the
// operator confirms. It adds the confirmed moves to r.Moves. The returned error covers the hosts of all plans.
//
// A host that has waited for a moved host, as a Keylime agent waits for its registrar, may have to move too.
// offerMoves then shows a further plan.
func (c *applyCommand) offerMoves(s *session, bao *openbao.Client, r rollout.Rollout, output *applyOutput) error {
	for {
		moves := unconfirmedMoves(output.Hosts, r.Moves)
		if len(moves) == 0 {
			return rollout.CollectErrors(output.Hosts)
		}
		r.OnlyHosts = rollout.WithWaitingHosts(slices.Sorted(maps.Keys(moves)), output.Hosts)
		plan, diff := rollout.Apply(bao, r)
		if err := plan.Err(); err != nil {
			return err
		}
		err := termcolor.PrintJSONOrTable(s.stderr, false, diff, func(w io.Writer, diff *planner.Diff) { printMoves(w, diff, moves) })
		if err != nil {
			return err
		}
		if s.confirm(c.Yes, "Move?") != nil {
			return rollout.CollectErrors(output.Hosts) // each host's error explains that the move was not confirmed
		}
		maps.Copy(r.Moves, moves) // the plan shares this map
		err = executeSecondPlan(plan, diff, output, "the hosts were not moved")
		if !errors.As(err, new(*rollout.Error)) || openbao.IsUnreachable(err) {
			return err
		}
	}
}

// unconfirmedMoves returns the present fleet of each host that must move, keyed by host name. It omits hosts
// with a confirmed move, so that omen asks only once for each host.
func unconfirmedMoves(results []*rollout.Result, confirmed map[string]string) map[string]string {
	moves := map[string]string{}
	for _, result := range results {
		if moveErr, ok := errors.AsType[*rollout.MoveNeededError](result.Err); ok && confirmed[result.Host] == "" {
			moves[result.Host] = moveErr.From
		}
	}
	return moves
}

func printMoves(w io.Writer, diff *planner.Diff, moves map[string]string) {
	for _, d := range diff.Hosts {
		printHostDiff(w, d)
		if from := moves[d.Host]; from != "" {
			termsafe.Fprintf(w, "\tit belongs to %s, so omen will move it to this OpenBao\n", from)
		}
	}
	termsafe.Fprintf(w, "warning: a host that moves gets this fleet's certificates, which the clients of its present fleet may refuse\n")
}
