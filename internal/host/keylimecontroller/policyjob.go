// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"cmp"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"funlab.casa/omen/internal/shared/keylimestate"
)

const (
	// These limits bound the policies and the logs in memory. A job never waits for a host while it has
	// a slot for building.
	maxConcurrentBuilds = 4
	maxConcurrentLogs   = 4
	maxLogSize          = 32 << 20 // about 200,000 entries

	buildTimeout = 3 * time.Minute
	logTimeout   = 30 * time.Second

	// maxPendingDelay limits the time between two jobs for a host whose packages are being downloaded.
	maxPendingDelay = 30 * time.Second
	// maxRecheckDelay does the same for a host that waits for an operator or a reboot.
	maxRecheckDelay = 15 * time.Minute
)

// A policyJob brings one host's own policy up to date, and computes the answer to its list. It has a
// copy of what it needs from the poll.
type policyJob struct {
	host, policy, additions string // names
	uuid, address           string // of the Keylime agent
	previous                keylimestate.Programs
	prunes                  bool
	precedesAdd             bool  // whether the agent waits to be added with this policy
	isRestored              bool  // whether the stored policy is from a backup
	obstacle                error // if set, the job only reports it

	result atomic.Pointer[jobResult]
}

// A jobResult is the outcome of a [policyJob].
type jobResult struct {
	answer     keylimestate.Programs
	stored     bool // whether the job may have changed the policy in the verifier
	isComplete bool // whether the verifier has the policy, and no package of the answered list is pending
	mayAssign  bool // whether the host has passed the check, and holds back apt
	isPending  bool // whether the cache has yet to resolve packages
	// mayLackKernel is set if the host has spare kernels, and the job has not seen in the IMA log that none is running.
	mayLackKernel bool

	finishedAt time.Time
}

// retryDelay returns the time until the next job, if the answer leaves something to be done. It grows with
// the time that the host has already waited.
func (r *jobResult) retryDelay(waited, pollInterval time.Duration) time.Duration {
	delay := waited / 4
	switch {
	case r.isPending:
		return min(delay, maxPendingDelay)
	case r.answer.Stage == keylimestate.StageChecked && r.answer.Detail == "": // only incoming packages are refused
		return max(delay, pollInterval)
	}
	return max(min(delay, maxRecheckDelay), pollInterval)
}

// An obstacleError is a problem that only an operator can solve.
type obstacleError struct{ error }

func obstacleErrorf(format string, args ...any) error {
	return obstacleError{fmt.Errorf(format, args...)}
}

// errNeedsLog means that a build has to be repeated with the host's IMA log.
var errNeedsLog = errors.New("the IMA log is needed")

func (p *poll) newPolicyJob(h *hostState) *policyJob {
	t := h.progress
	job := &policyJob{
		host: h.Name, policy: t.policy, additions: h.Settings.Additions(),
		uuid: h.status.UUID, address: h.Settings.Address, previous: t.answer, obstacle: h.obstacleToOwnPolicy(),
	}
	job.precedesAdd = h.needsJob
	job.isRestored = h.agent != nil && markerOf(*h.agent).IsRestored
	if time.Now().After(t.pruneAt) {
		job.prunes = h.status.State == keylimestate.Attested
		t.pruneAt = time.Now().Add(pruneInterval)
	}
	return job
}

func (h *hostState) obstacleToOwnPolicy() error {
	kept := h.InheritedPolicies
	if h.binding != nil {
		kept = cmp.Or(h.binding.ManualPolicies, kept)
	}
	switch {
	case h.Settings.IsPushMode():
		return obstacleErrorf("the IMA log of a push agent cannot be checked before it has a policy")
	case kept.Runtime != "" && !h.Settings.ReplacePolicy:
		return obstacleErrorf("the Keylime agent keeps the runtime policy %q, which was assigned by hand", kept.Runtime)
	}
	return nil
}
