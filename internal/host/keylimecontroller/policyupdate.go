// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/packagecache"
	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
)

// storedPolicy is a host's own policy as the verifier has it.
type storedPolicy struct {
	allowlist.Policy
	text   []byte
	exists bool
}

func (r *jobRunner) readStored(ctx context.Context, name string) (storedPolicy, error) {
	text, err := r.verifier.Policy(ctx, name)
	if keylimeapi.NotFound(err) {
		return storedPolicy{}, nil
	}
	if err != nil {
		return storedPolicy{}, err
	}
	policy, err := allowlist.ParsePolicy(text)
	if err != nil {
		return storedPolicy{}, obstacleErrorf("cannot read the runtime policy %q: %w", name, err)
	}
	return storedPolicy{Policy: policy, text: text, exists: true}, nil
}

// readList returns an empty list and no digest if OpenBao has no list from the host.
func (r *jobRunner) readList(ctx context.Context, host string) (list *packagelist.List, digest string, err error) {
	text, err := withSession(ctx, r.Controller, func(s *bao.Session) (string, error) { return r.tenant.ReadPackages(ctx, s, host) })
	if err != nil || text == "" {
		return new(packagelist.List), "", err
	}
	list, err = packagelist.Parse(text)
	if err != nil {
		return nil, "", obstacleError{err}
	}
	return list, packagelist.Digest(text), nil
}

// build runs a job, with the host's log unless that is nil. It also returns a result with an error.
func (r *jobRunner) build(ctx context.Context, job *policyJob, log *hostLog) (*jobResult, error) {
	ctx, cancel := context.WithTimeout(ctx, buildTimeout)
	defer cancel()
	run := &jobRun{jobRunner: r, job: job, hostLog: log, result: &jobResult{answer: job.previous}}
	err := run.read(ctx)
	if errors.As(err, new(obstacleError)) {
		run.result.isComplete = run.stored.exists // for the list that was answered earlier
		if !job.previous.Assigned {
			run.result.answer = keylimestate.Programs{List: run.listDigest}
		}
	}
	if err != nil {
		return run.result, err
	}
	return run.result, run.update(ctx)
}

// A jobRun is one attempt at a job.
type jobRun struct {
	*jobRunner
	job     *policyJob
	hostLog *hostLog
	result  *jobResult

	listDigest  string
	stored      storedPolicy
	builder     *policyBuilder
	downloadErr error // why packages are pending, if the cache knows
}

// read collects what the policy is built from.
func (r *jobRun) read(ctx context.Context) error {
	list, digest, err := r.readList(ctx, r.job.host)
	if err != nil {
		return err
	}
	r.listDigest = digest
	r.stored, err = r.readStored(ctx, r.job.policy)
	if err != nil {
		return err
	}
	if r.job.obstacle != nil {
		return r.job.obstacle
	}
	additions, err := readAdditions(ctx, r.verifier, r.job.additions)
	if err != nil {
		return err
	}
	r.builder = newPolicyBuilder(list, additions, r.stored.Policy)
	wants := r.builder.wants()
	if len(wants) == 0 {
		return nil
	}
	results, err := r.resolve(ctx, packagecache.Request{Host: r.job.host, List: digest, Packages: wants})
	if len(results) != len(wants) {
		return fmt.Errorf("read the package cache: %w", err)
	}
	r.downloadErr = err
	if err != nil && r.job.previous.Assigned {
		keepRefusals(wants, results, r.job.previous.Refused)
	}
	r.builder.setResults(wants, results)
	return nil
}

// keepRefusals repeats the earlier refusals of the host's present packages that a failing source leaves pending.
// Otherwise one such package would hold back the answer, and with it apt and the addition of the Keylime agent.
func keepRefusals(wants []packagecache.Want, results []packagecache.Result, earlier []keylimestate.Refusal) {
	for _, refusal := range earlier {
		for i, want := range wants {
			isOnHost := want.SHA256 == ""
			if isOnHost && want.Package == refusal.Package && results[i].State == packagecache.Pending {
				results[i] = packagecache.Result{State: packagecache.Refused, Reason: refusal.Reason}
			}
		}
	}
}

// update stores the policy, and sets the result.
func (r *jobRun) update(ctx context.Context) error {
	if r.builder.pending > 0 || r.listDigest == "" {
		return r.updateAdditions(ctx)
	}
	if err := r.dropSpareKernels(); err != nil {
		return err
	}
	if err := r.pruneIfDue(); err != nil {
		return err
	}
	policy := r.buildPolicy()
	answer, mayAssign, err := r.judge(ctx, policy)
	if err != nil {
		return err
	}
	// A host that has its own policy would be added with the stored one, so it must have passed any check first.
	mayStore := !answer.Assigned || answer.Stage == keylimestate.StageChecked
	if mayStore {
		if err := r.store(ctx, policy); err != nil {
			return err
		}
	}
	r.result.answer = answer
	r.result.isComplete = mayStore
	r.result.mayAssign = mayAssign
	return r.downloadErr
}

// judge returns the answer to a list whose packages are all resolved or refused.
func (r *jobRun) judge(ctx context.Context, policy allowlist.Policy) (answer keylimestate.Programs, mayAssign bool, err error) {
	incoming, onHost := r.builder.refusals()
	answer = keylimestate.Programs{
		Stage: keylimestate.StageChecked, Assigned: r.job.previous.Assigned,
		List: r.listDigest, Additions: policy.Origin.Digest, Refused: slices.Concat(incoming, onHost), UserJobs: r.builder.unlistedUserJobs(policy),
	}
	if r.needsCheck() {
		if err := r.check(ctx, policy, len(onHost), &answer); err != nil {
			return answer, false, err
		}
	}
	hasPassedCheck := answer.Stage == keylimestate.StageAssigning
	if hasPassedCheck && answer.Assigned {
		answer.Stage = keylimestate.StageChecked
	}
	switch {
	case r.job.precedesAdd && r.result.mayLackKernel:
		answer.Detail = describeLogError(r.hostLog.err)
	case answer.Stage == keylimestate.StageChecked && len(onHost) > 0:
		answer.Detail = fmt.Sprintf("the host has the package %s, which %s", onHost[0].Package, onHost[0].Reason.Describe())
	}
	return answer, hasPassedCheck && r.builder.list.Ready && len(incoming) == 0, nil
}

// needsCheck reports whether the host's IMA log must pass the policy. That also holds for a policy that is lost or from
// a backup, which lacks the packages that the host has upgraded since it booted. The additions and the host's list may
// be as old as that backup.
func (r *jobRun) needsCheck() bool {
	return !r.job.previous.Assigned || !r.stored.exists || r.job.isRestored
}

// pruneIfDue prunes only with a log that lists programs.
func (r *jobRun) pruneIfDue() error {
	isDue := r.job.prunes || r.builder.exceedsLimit()
	if !isDue || len(r.builder.obsoletePrograms()) == 0 {
		return nil
	}
	if r.hostLog == nil {
		return errNeedsLog
	}
	if r.hostLog.err == nil && obstacleInLog(r.hostLog.text) == "" {
		r.builder.prune(r.hostLog.text)
	}
	return nil
}

// updateAdditions handles a host whose packages are not all known. It leaves the host's list unanswered.
func (r *jobRun) updateAdditions(ctx context.Context) error {
	previous := r.job.previous
	answer := keylimestate.Programs{Stage: stageWhileResolving(previous.Assigned), Assigned: previous.Assigned, Additions: previous.Additions}
	if answer.Assigned { // the answer to the earlier list still holds
		answer.List = previous.List
		answer.Refused = previous.Refused
		answer.RefusedCount = previous.RefusedCount
		answer.UserJobs = previous.UserJobs
	}
	if r.stored.exists {
		policy := r.buildPolicy()
		if policy.Origin != r.stored.Origin {
			if err := r.store(ctx, policy); err != nil {
				return err
			}
		}
		answer.Additions = policy.Origin.Digest
	}
	if r.builder.pending > 0 {
		r.result.isPending = true
		answer.Detail = "the tenant's host is downloading packages"
		answer.Downloads = keylimestate.DownloadsRunning
		if r.downloadErr != nil {
			answer.Downloads = keylimestate.DownloadsFailing
		}
	}
	r.result.answer = answer
	return r.downloadErr
}

func stageWhileResolving(isAssigned bool) keylimestate.Stage {
	if isAssigned {
		return keylimestate.StageChecked
	}
	return keylimestate.StageResolving
}

func (r *jobRun) buildPolicy() allowlist.Policy {
	return r.builder.build(allowlist.Origin{Additions: r.job.additions, Agent: r.job.uuid})
}

// check sets the stage of a host that the verifier has yet to check against policy.
func (r *jobRun) check(ctx context.Context, policy allowlist.Policy, unresolved int, answer *keylimestate.Programs) error {
	switch {
	case unresolved > 0:
		answer.Stage = keylimestate.StageUnresolved
	case r.hostLog == nil:
		return errNeedsLog
	case r.hostLog.err != nil:
		// The host may be rebooting, which changes nothing about the next step.
		answer.Stage = keylimestate.StageResolving
		if r.job.previous.Stage == keylimestate.StageReboot {
			answer.Stage = keylimestate.StageReboot
		}
		answer.Detail = describeLogError(r.hostLog.err)
	default:
		// The host must not use up the job's time, in which the policy still has to get the current additions.
		ctx, cancel := context.WithTimeout(ctx, logTimeout)
		defer cancel()
		var err error
		answer.Stage, answer.Paths, err = r.builder.check(ctx, policy, r.hostLog.text)
		if err != nil {
			answer.Detail = "cannot check the IMA log: " + err.Error()
		}
	}
	return nil
}

// describeLogError removes the nonce from an error's text, so that repeated failures have the same text.
func describeLogError(err error) string {
	before, query, _ := strings.Cut(err.Error(), "?nonce=")
	_, after, _ := strings.Cut(query, "ima_ml_entry=0")
	return "cannot read the IMA log: " + normalizeErrorText(before+after)
}

// store writes the policy, unless the verifier has it already.
func (r *jobRun) store(ctx context.Context, policy allowlist.Policy) error {
	text, err := policy.Encode()
	if err != nil || bytes.Equal(text, r.stored.text) {
		return err
	}
	r.result.stored = true
	err = r.verifier.StorePolicy(ctx, r.job.policy, text, r.stored.exists)
	if hasStatus(err, http.StatusBadRequest) || hasStatus(err, http.StatusUnauthorized) || hasStatus(err, http.StatusMethodNotAllowed) {
		return obstacleErrorf("the verifier refuses the host's runtime policy: %w", err)
	}
	if err != nil {
		return fmt.Errorf("store the host's runtime policy: %w", err)
	}
	r.log.Info("stored a host's runtime policy", "host", r.job.host, "policy", r.job.policy, "digests", len(r.builder.programs),
		"packages", strings.Join(r.builder.newPackages, ", "))
	return nil
}
