// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// Result is the outcome of a plan for one host.
type Result struct {
	Host   string                        `json:"host"`
	TPM    attest.TPMID                  `json:"tpm_id,omitempty"`
	Served []remote.InstalledCertificate `json:"served,omitempty"`
	// ManualJoinArgs are the arguments of the join command that the operator must run on the host.
	ManualJoinArgs []string         `json:"joins,omitempty"`
	Upgraded       *planner.Upgrade `json:"upgraded,omitempty"`
	Boot           []string         `json:"boot,omitempty"` // describes a boot policy that took effect after a login
	Notes          []string         `json:"notes,omitempty"`
	// RenewalPending is set if the host's names have changed in OpenBao, but the host has not
	// renewed its certificates yet.
	RenewalPending bool     `json:"later,omitempty"`
	SSHError       string   `json:"not_reached,omitempty"` // reason why the host could not join over SSH
	InEffect       []string `json:"in_effect,omitempty"`   // withdrawals that hold although the host was not updated
	SkippedChanges []string `json:"left,omitempty"`        // OpenBao requests that were planned but not applied
	Error          string   `json:"error,omitempty"`
	Err            error    `json:"-"`
	SSHCause       error    `json:"-"` // the error behind SSHError

	HeldBack bool `json:"held_back,omitempty"` // whether omen has skipped the host, so that it keeps serving a moved name
	// IntruderLoggedIn is true if a login key that the rollout has replaced was still in use after root was refused.
	IntruderLoggedIn bool `json:"intruder_logged_in,omitempty"`

	// The sentences of the host's steps, apart from those in InEffect. Done is set only if the host was not
	// updated. A step is unfinished if it has failed, and may have had an effect.
	Done, Unfinished, NotDone []string `json:"-"`

	attempts map[*planner.Step]attempt
	identity *remote.Identity // nil if the machine's TPM was not queried
}

// An attempt is the outcome of a step that has started.
type attempt struct {
	left []openbao.Change // the failed request, and those after it
	err  error
}

func newResult(d *planner.HostDiff) *Result {
	return &Result{Host: d.Host, TPM: d.TPM, attempts: map[*planner.Step]attempt{}}
}

// IsUpdated reports whether the host has neither failed nor been skipped.
func (r *Result) IsUpdated() bool { return r.Err == nil && r.SSHError == "" && !r.HeldBack }

// summarize derives what is in effect, and what is not, from the steps that have run.
func (r *Result) summarize(steps planner.Steps) {
	if r.Err != nil {
		r.Error = r.Err.Error()
	}
	for _, step := range steps.Ordered() {
		outcome, hasStarted := r.attempts[step]
		if !hasStarted {
			outcome.left = step.Requests
		}
		for _, request := range outcome.left {
			r.SkippedChanges = lists.Union(r.SkippedChanges, string(request.Verb)+" "+request.Path)
		}
		isDone := hasStarted && outcome.err == nil
		if !isDone && step.IfNotDone != "" {
			r.Notes = append(r.Notes, step.IfNotDone)
		}
		switch {
		case step.Sentence == "":
		case !hasStarted, outcome.isDenied(step):
			r.NotDone = append(r.NotDone, step.Sentence)
		case r.IsUpdated():
		case step.Action == planner.PrepareMachine && r.Upgraded != nil: // even if the check of the TPM has failed
			r.Done = append(r.Done, step.Sentence)
		case outcome.err != nil:
			r.Unfinished = append(r.Unfinished, step.Sentence)
		case step.Action == planner.PrepareMachine: // the host needed no upgrade
		case step.Action == planner.ActivateBoot && len(r.Boot) == 0: // the boot did not suit the policy
			r.NotDone = append(r.NotDone, step.Sentence)
		case len(step.Effects) > 0:
			r.InEffect = append(r.InEffect, step.Effects...)
		default:
			r.Done = append(r.Done, step.Sentence)
		}
	}
}

// isDenied reports whether OpenBao has denied the first request of a step, which therefore had no effect.
func (a attempt) isDenied(step *planner.Step) bool {
	if !openbao.IsDenied(a.err) {
		return false
	}
	return step.Action == planner.NoAction && len(a.left) == len(step.Requests)
}

// Error is returned when a rollout has failed for at least one host.
type Error struct {
	Total  int      // number of hosts that the plan covered
	Hosts  []string // sorted names of the hosts that failed
	Errors []error
}

// Error returns a summary that names the failed hosts. The causes are in each host's [Result].
func (e *Error) Error() string {
	return fmt.Sprintf("apply failed on %d of %s: %s", len(e.Errors), termsafe.Count(e.Total, "host"), strings.Join(e.Hosts, ", "))
}

// Unwrap returns the errors of the failed hosts.
func (e *Error) Unwrap() []error { return e.Errors }

// CollectErrors returns an error that wraps a *[Error] if any host failed, and nil
// otherwise.
func CollectErrors(results []*Result) error {
	rolloutErr := &Error{Total: len(results)}
	for _, r := range results {
		if r.Err != nil {
			rolloutErr.Errors = append(rolloutErr.Errors, r.Err)
			rolloutErr.Hosts = append(rolloutErr.Hosts, r.Host)
		}
	}
	if len(rolloutErr.Errors) == 0 {
		return nil
	}
	slices.Sort(rolloutErr.Hosts)
	return errhint.Errorf("fix the errors above, then run the same command again to continue", "%w", rolloutErr)
}
