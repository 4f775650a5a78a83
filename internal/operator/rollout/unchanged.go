// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// The plan is compared with OpenBao once under the lock. Work over SSH then takes minutes, in which Keylime's
// polls and edits with the bao CLI go on. This file repeats that comparison just before the writes that would
// silently undo such a change.

// checkUnchanged returns an error if a step's requests would undo something that the plan has not shown.
func (a *applier) checkUnchanged(bao *openbao.Client, d *planner.HostDiff, step *planner.Step) error {
	if step.Resets {
		return a.checkNoNewFailure(bao, d, step)
	}
	path := openbao.PolicyPath(attest.HostPolicy(d.Host))
	writesPolicy := slices.ContainsFunc(step.Requests, func(c openbao.Change) bool { return c.Path == path })
	if writesPolicy && a.usesSSH && !step.Phase.IsEarly() { // a withdrawal must not depend on anything
		return a.checkPolicyUnedited(bao, d)
	}
	return nil
}

func (a *applier) checkNoNewFailure(bao *openbao.Client, d *planner.HostDiff, step *planner.Step) error {
	oldName := d.Host
	if d.PreviousName != "" {
		oldName = d.PreviousName
	}
	name := d.Host
	if step.Phase.IsEarly() {
		name = oldName
	}
	current := bao.KeylimeRecord(name)
	if err := bao.Err(); err != nil {
		return err
	}
	if isFailureShown(current, a.confirmedKeylime.Record(oldName)) {
		return nil
	}
	return errhint.Errorf("review the failure with: "+termsafe.Command("omen", "host", name), "the host has failed attestation after the plan was made, so it was not cleared")
}

// isFailureShown reports whether the record from which the plan was made has each failure of the current record.
func isFailureShown(current, shown keylimestate.Record) bool {
	violation := current.OpenViolation()
	if violation == nil {
		return shown.HasFailed() || !current.HasFailed()
	}
	return shown.OpenViolation() != nil && violation.At.Equal(shown.OpenViolation().At)
}

// checkPolicyUnedited accepts the policy that the plan has read, and each policy that the plan writes.
func (a *applier) checkPolicyUnedited(bao *openbao.Client, d *planner.HostDiff) error {
	name := attest.HostPolicy(d.Host)
	expected := []string{a.observed.Policies[d.Host]}
	for _, change := range slices.Concat(a.migrations[openbao.PolicyPath(name)], d.Steps.Requests()) {
		if change.Path == openbao.PolicyPath(name) {
			text, _ := change.Data["policy"].(string) // a deletion has no text
			expected = append(expected, text)
		}
	}
	var current string
	mayRead := bao.IfAllowed(func(bao *openbao.Client) { current = strings.TrimSpace(bao.PolicyText(name)) })
	if !mayRead || bao.Err() != nil { // a token can apply the file with only the list of policies
		return bao.Err()
	}
	if slices.ContainsFunc(expected, func(text string) bool { return strings.TrimSpace(text) == current }) {
		return nil
	}
	return errhint.Errorf("run the same command again, which keeps that edit", "the policy %s was edited after the plan was made, so it was not replaced", name)
}
