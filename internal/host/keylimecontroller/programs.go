// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
)

// This file turns the results of [policyJob]s into answers, and selects each host's policy. policyschedule.go
// decides which hosts need a job. The jobs run in the background, so a poll never waits for a host, a download
// or a store.

const (
	pruneInterval = 24 * time.Hour
	// pollsUntilPrune is the delay of the prune that follows when an agent is added again, as after a reboot.
	pollsUntilPrune = 10

	// The controller polls faster for answerWindow after a host's list or state has changed. The host
	// controls both, so it can cause only maxFollowUpsPerHour additional polls. For the first hurryWindow, the polls
	// are faster still, and each counts as a tenth.
	answerWindow        = 5 * time.Minute
	hurryWindow         = 30 * time.Second
	maxFollowUpsPerHour = 90

	// jobsPerFollowUp is about the number of jobs that two cores finish between two follow-up polls.
	jobsPerFollowUp = 50
)

// programsTracker holds what the controller remembers about the hosts with attest_programs. None of it has
// to survive a restart, and it includes no policy.
type programsTracker struct {
	hosts     map[string]*hostProgress // keyed by name
	additions additionsTracker
	sweeper   policySweeper
	// fileSearches also covers the hosts with a named policy. It is keyed by the host's name.
	fileSearches map[string]*fileSearch
	imaReads     map[string]*imaRead // likewise

	ctx                                             context.Context // ends at close
	cancel                                          context.CancelFunc
	batches                                         sync.WaitGroup
	buildSlots, logSlots, fileSearchSlots, imaSlots chan struct{}
}

func newProgramsTracker() *programsTracker {
	t := &programsTracker{
		hosts:      map[string]*hostProgress{},
		additions:  additionsTracker{},
		buildSlots: make(chan struct{}, maxConcurrentBuilds),
		logSlots:   make(chan struct{}, maxConcurrentLogs),

		imaReads: map[string]*imaRead{},
		imaSlots: make(chan struct{}, maxConcurrentRequests),

		fileSearches:    map[string]*fileSearch{},
		fileSearchSlots: make(chan struct{}, maxConcurrentFileSearches),
	}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	return t
}

// start runs a batch of jobs in the background. It outlives ctx, and only close cancels it.
func (t *programsTracker) start(ctx context.Context, run func(context.Context)) {
	t.batches.Go(func() {
		ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		stop := context.AfterFunc(t.ctx, cancel)
		defer stop()
		run(ctx)
	})
}

// close cancels the jobs, and waits for them.
func (t *programsTracker) close() {
	t.cancel()
	t.batches.Wait()
}

// hasBacklog reports whether the unfinished jobs will probably outlast a follow-up poll's usual delay.
func (t *programsTracker) hasBacklog() bool {
	unfinished := 0
	for _, progress := range t.hosts {
		if progress.isRunning() {
			unfinished++
		}
	}
	return unfinished > jobsPerFollowUp
}

func (t *programsTracker) isAptWaiting() bool {
	for _, progress := range t.hosts {
		if progress.isAptWaiting() && progress.followUps <= maxFollowUpsPerHour {
			return true
		}
	}
	return false
}

// hostProgress is the state of one host's policy. Only polls use it.
type hostProgress struct {
	policy string                // name of the host's own policy
	answer keylimestate.Programs // to report to OpenBao

	job    *policyJob // until its result has become the answer
	reload *reloadWait
	// fresh is the result of the last job, until the controller has had one chance to add the agent.
	fresh *jobResult

	inputs           jobInputs
	changedAt        time.Time // when inputs last changed
	retryAt, pruneAt time.Time
	quoteCount       int  // at the last poll
	isStale          bool // whether the verifier may have gone back to an earlier version of the policy

	followUps      float64
	followUpsSince time.Time
}

// jobInputs are the facts whose change makes a job worthwhile for a host that is not settled.
type jobInputs struct {
	list, additions string // digests
	revision        int64
	isAttested      bool
	needsJob        bool
}

// A reloadWait is the wait for the verifier to apply a stored policy to one agent.
type reloadWait struct {
	first keylimeapi.AgentStatus // from the first poll that started after the store
	since time.Time
}

// observePrograms updates the answers, and selects the runtime policy of each host with attest_programs.
func (p *poll) observePrograms(ctx context.Context) {
	maps.DeleteFunc(p.programs.hosts, func(name string, progress *hostProgress) bool {
		h := p.hosts[name]
		isCurrent := h != nil && h.WantsPrograms() && progress.policy == keylimestate.HostPolicyName(h.ProvenTPMID)
		return !isCurrent && !progress.isRunning()
	})
	p.refreshAdditions(ctx)
	for _, h := range p.hosts {
		if h.WantsPrograms() {
			h.progress = p.progressOf(h)
			p.updateAnswer(h)
			h.detectRestore()
			h.policy = h.selectPolicy()
		}
	}
}

func (p *poll) progressOf(h *hostState) *hostProgress {
	if progress := p.programs.hosts[h.Name]; progress != nil {
		return progress
	}
	// The first prune is at a random time, so that a restart causes no requests, and the prunes are spread.
	delay := time.Hour + rand.N(pruneInterval-time.Hour) //nolint:gosec // the delay is no secret
	progress := &hostProgress{policy: keylimestate.HostPolicyName(h.ProvenTPMID), pruneAt: time.Now().Add(delay)}
	progress.answer = *cmp.Or(h.Programs, &keylimestate.Programs{Stage: keylimestate.StageNoList})
	p.programs.hosts[h.Name] = progress
	return progress
}

func (t *hostProgress) isRunning() bool { return t.job != nil && t.job.result.Load() == nil }

// isAptWaiting reports whether a host whose programs are checked has just sent a list that has no answer yet.
func (t *hostProgress) isAptWaiting() bool {
	isUnanswered := t.inputs.list != "" && t.inputs.list != t.answer.List
	return t.answer.Assigned && isUnanswered && time.Since(t.changedAt) < hurryWindow
}

// updateAnswer takes over the result of the host's job, once the verifier applies the policy.
func (p *poll) updateAnswer(h *hostState) {
	t := h.progress
	// The marker counts too, because the controller may have stopped before it reported the assignment.
	isAssigned := t.answer.Assigned || h.Programs.IsAssigned() || h.enforcedPolicy() == t.policy
	if result := t.finishedJob(p.start); result != nil {
		p.takeResult(h, result)
	}
	if isAssigned {
		t.markAssigned()
	}
	switch {
	case h.ListDigest == "":
		t.answer = keylimestate.Programs{Stage: keylimestate.StageNoList, Assigned: t.answer.Assigned, Additions: t.answer.Additions}
	case t.answer.Stage == keylimestate.StageNoList:
		t.answer.Stage = stageWhileResolving(t.answer.Assigned)
	}
}

// takeResult ends the host's job, unless its result has to wait for the verifier.
func (p *poll) takeResult(h *hostState, result *jobResult) {
	t := h.progress
	if h.hasReloaded(result) {
		t.answer = result.answer
		t.fresh = result
		t.retryAt = result.finishedAt.Add(result.retryDelay(result.finishedAt.Sub(t.changedAt), p.interval))
	} else if h.ListDigest == t.inputs.list { // otherwise the job for the newer list waits for the verifier instead
		return
	}
	t.job = nil
	t.reload = nil
}

// answerOf returns the answer to report for a host, with the facts that depend on no job.
func (p *poll) answerOf(h *hostState) *keylimestate.Programs {
	answer := h.progress.answer
	answer.ListFormat = packagelist.Format
	if h.Programs != nil {
		answer.PublicExclusion = h.Programs.PublicExclusion
	}
	// The host's policy keeps an exclusion until it has the additions that lack it.
	additions := p.programs.additions[h.Settings.Additions()]
	if additions.publicExclusion != nil && additions.digest == answer.Additions {
		answer.PublicExclusion = *additions.publicExclusion
	}
	return answer.Bounded()
}

// finishedJob returns the result of a job that has ended before the poll listed the agents, or nil.
func (t *hostProgress) finishedJob(pollStart time.Time) *jobResult {
	if t.job == nil {
		return nil
	}
	if result := t.job.result.Load(); result != nil && !result.finishedAt.After(pollStart) {
		return result
	}
	return nil
}

// hasReloaded reports whether the verifier checks the host's next quote against the policy of a job. A job
// that has stored nothing may have found the store of a controller that has just stopped.
func (h *hostState) hasReloaded(result *jobResult) bool {
	t := h.progress
	isNews := result.answer.List != t.answer.List || result.answer.Additions != t.answer.Additions
	mayHaveChanged := result.stored || isNews
	if h.enforcedPolicy() != t.policy || !mayHaveChanged {
		return true
	}
	if t.reload == nil {
		t.reload = &reloadWait{first: *h.agent, since: time.Now()}
	}
	return !keylimeapi.MayHaveOldPolicy(t.reload.first, *h.agent, time.Since(t.reload.since))
}

func (t *hostProgress) markAssigned() {
	if t.answer.Assigned {
		return
	}
	if t.answer.Stage != keylimestate.StageAssigning { // the policy may lack packages of the answered list
		t.answer = keylimestate.Programs{}
	}
	t.answer.Stage = keylimestate.StageChecked
	t.answer.Assigned = true
}

// detectRestore notices that the verifier's database has been restored, by its lower count of quotes.
func (h *hostState) detectRestore() {
	t := h.progress
	if h.agent != nil {
		t.isStale = t.isStale || h.agent.Count < t.quoteCount
		t.quoteCount = h.agent.Count
	}
}

// enforcedPolicy returns the name of the runtime policy with which the controller has added the host's agent.
// It returns "" if the verifier lacks the agent.
func (h *hostState) enforcedPolicy() string {
	if h.agent == nil {
		return ""
	}
	return cmp.Or(h.status.Policy, markerOf(*h.agent).Policy)
}

// selectPolicy returns the host's own policy if that has been assigned before, or has just passed the check.
// Until then the host keeps its policy. The policy in its settings has only the additions, and may fail it.
func (h *hostState) selectPolicy() string {
	t := h.progress
	if t.answer.Assigned || (h.isPolicyCurrent() && t.fresh.mayAssign) {
		return t.policy
	}
	return cmp.Or(h.enforcedPolicy(), h.status.Policy)
}

// isPolicyCurrent reports whether a job has just seen that the host's own policy is stored, and covers the
// host's latest list and its running kernel.
func (h *hostState) isPolicyCurrent() bool {
	t := h.progress
	isComplete := t.fresh != nil && t.fresh.isComplete && !t.fresh.mayLackKernel
	return isComplete && h.ListDigest != "" && t.answer.List == h.ListDigest
}

func (h *hostState) getsOwnPolicy() bool { return h.progress != nil && h.policy == h.progress.policy }

// lacksOwnPolicy reports whether the controller has added a verified agent without the policy that is now due.
func (h *hostState) lacksOwnPolicy() bool {
	return h.getsOwnPolicy() && h.isLastAdded() && h.enforcedPolicy() != h.policy
}

// awaitOwnPolicy returns errNotReady if the host's own policy has to be rebuilt before its agent is added.
// The host may have been restored or quarantined, and the verifier's database may be lost or older.
func (h *hostState) awaitOwnPolicy() error {
	if !h.getsOwnPolicy() {
		return nil
	}
	h.needsJob = true // also if the agent cannot be added now
	if !h.isPolicyCurrent() {
		return errNotReady
	}
	return nil
}

// recordAddedPolicy notes the runtime policy with which the controller has just added the host's agent.
func (p *poll) recordAddedPolicy(h *hostState, policy string) {
	t := h.progress
	h.status.Policy = policy
	h.needsJob = false
	t.quoteCount = 0
	if policy == t.policy {
		t.markAssigned()
		t.pruneAt = time.Now().Add(pollsUntilPrune * p.interval)
	}
}
