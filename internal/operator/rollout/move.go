// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
)

// MoveNeededError means that a host belongs to the fleet of another OpenBao, and that this fleet is not in
// [Rollout.Moves]. The host has not been changed.
type MoveNeededError struct {
	From string // description of the host's present fleet
}

// Error returns a message that names the host's present fleet.
func (e *MoveNeededError) Error() string {
	return "it belongs to " + e.From + ", and its move to this OpenBao was not confirmed"
}

// checkFleet returns an error if a machine belongs to another fleet, and the operator has not agreed to move it.
func (a *applier) checkFleet(ctx context.Context, h *fleet.Host, d *planner.HostDiff, r *Result) error {
	text, err := a.Runner.JoinedDocument(ctx, h)
	if err != nil || len(text) == 0 {
		return err
	}
	if err := a.checkNamespace(h, d, r, text); err != nil {
		return err
	}
	from := a.otherFleet(text)
	if from == "" {
		return nil
	}
	if a.Moves[h.Name] != from {
		return errhint.Errorf("if the host should stay there, remove it from this fleet file. To move it, run the same command again and confirm the move",
			"%w", &MoveNeededError{From: from})
	}
	r.Notes = append(r.Notes, from+" may still list this host")
	return nil
}

// otherFleet describes the fleet of a host's join document if that fleet has another OpenBao. Otherwise it
// returns "". It leaves a damaged document to checkNamespace.
func (a *applier) otherFleet(text []byte) string {
	var joined joindoc.Document
	if json.Unmarshal(text, &joined) != nil || len(joined.Addresses) == 0 {
		return ""
	}
	if joindoc.SameServer(&joined, &a.observed.Document) {
		return ""
	}
	// A host follows a CA rotation without joining again, so its document may have only an earlier root.
	if slices.ContainsFunc(planner.RootDigests(&joined), func(root string) bool { return slices.Contains(a.observed.KnownRoots, root) }) {
		return ""
	}
	return joined.DescribeFleet()
}

func needsMove(err error) bool { return errors.As(err, new(*MoveNeededError)) }

// WithWaitingHosts returns hosts, and the hosts that were skipped only because those hosts were not updated.
// A second plan must include the skipped hosts to finish the work of the first.
func WithWaitingHosts(hosts []string, results []*Result) []string {
	all := slices.Clone(hosts)
	for _, r := range results { // a host's result follows those of the hosts that it waits for
		if len(r.waitsFor) > 0 && len(lists.Subtract(r.waitsFor, all...)) == 0 {
			all = append(all, r.Host)
		}
	}
	return all
}
