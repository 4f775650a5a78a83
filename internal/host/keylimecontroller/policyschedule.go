// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
)

// startPolicyJobs starts the jobs that are due. It runs after the poll has added agents, and the controller
// adds no agent with its own policy while that host has a job.
func (p *poll) startPolicyJobs(ctx context.Context) {
	var jobs []*policyJob
	for _, h := range p.hosts {
		t := h.progress
		if t == nil {
			continue
		}
		mayStillAdd := h.awaitsTurn && h.isPolicyCurrent()
		if !mayStillAdd {
			t.fresh = nil
		}
		if t.job == nil && t.fresh == nil && p.isJobDue(h) {
			t.isStale = false
			t.job = p.newPolicyJob(h)
			jobs = append(jobs, t.job)
		}
		if p.expectsAnswer(h) && t.spendFollowUp() {
			p.followUp = true
		}
	}
	if len(jobs) > 0 {
		p.log.Debug("updating hosts' runtime policies", "hosts", len(jobs))
		controller := p.Controller // the jobs must not keep the poll in memory
		p.programs.start(ctx, func(ctx context.Context) { controller.runPolicyJobs(ctx, jobs) })
	}
}

// isJobDue records the host's inputs, and reports whether the host needs a job now.
func (p *poll) isJobDue(h *hostState) bool {
	t := h.progress
	now := time.Now()
	inputs := jobInputs{
		list: h.ListDigest, additions: p.programs.additions[h.Settings.Additions()].digest,
		revision: h.Settings.Revision, isAttested: h.status.State == keylimestate.Attested, needsJob: h.needsJob,
	}
	if inputs != t.inputs {
		t.inputs = inputs
		t.changedAt = now
		t.retryAt = now
		h.withdrawStaleStage()
	}
	mayRetry := !now.Before(t.retryAt)
	switch {
	case h.ProvenTPMID == "":
		return false
	case h.ListDigest == "": // only the additions of a stored policy can change
		return t.answer.Additions != "" && t.hasOldAdditions() && mayRetry
	case h.needsJob, t.isStale, now.After(t.pruneAt):
		return true
	}
	return !h.isSettled() && mayRetry
}

// withdrawStaleStage keeps "omen apply --wait" from naming a step that the operator may just have taken.
func (h *hostState) withdrawStaleStage() {
	t := h.progress
	hasPassedCheck := t.answer.Assigned || t.answer.Stage == keylimestate.StageAssigning
	if hasPassedCheck || h.ListDigest == "" {
		return
	}
	if t.answer.List != h.ListDigest || t.hasOldAdditions() {
		t.answer.Stage = keylimestate.StageResolving
	}
}

func (t *hostProgress) hasOldAdditions() bool {
	return t.inputs.additions != "" && t.inputs.additions != t.answer.Additions
}

// isSettled reports whether another job would come to the same answer, as far as a poll can tell.
func (h *hostState) isSettled() bool {
	t := h.progress
	hasProblem := t.answer.Stage != keylimestate.StageChecked || t.answer.Detail != "" || t.answer.RefusedCount > 0
	return !hasProblem && t.answer.List == h.ListDigest && !t.hasOldAdditions()
}

// expectsAnswer reports whether apt, an operator or the host's agent may be waiting for the next poll.
func (p *poll) expectsAnswer(h *hostState) bool {
	t := h.progress
	if t.reload != nil {
		return true
	}
	if !h.Active || time.Since(t.changedAt) > answerWindow {
		return false
	}
	return t.job != nil || h.needsJob || t.answer.List != h.ListDigest || t.answer.Stage == keylimestate.StageAssigning
}

// spendFollowUp reports whether the host may cause another follow-up poll.
func (t *hostProgress) spendFollowUp() bool {
	if time.Since(t.followUpsSince) > time.Hour {
		t.followUpsSince = time.Now()
		t.followUps = 0
	}
	cost := 1.0
	if t.isAptWaiting() {
		cost = 0.1
	}
	t.followUps += cost
	return t.followUps <= maxFollowUpsPerHour
}
