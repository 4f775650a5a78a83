// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/packagecache"
	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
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

// A jobRunner runs the jobs that one poll has started.
type jobRunner struct {
	*Controller
	keylime  install.Tenant
	verifier *keylimeapi.Session
}

// runPolicyJobs gives each of the jobs a result.
func (c *Controller) runPolicyJobs(ctx context.Context, jobs []*policyJob) {
	err := catchPanic(c.log, func() error {
		return c.tenant.WithKeylime(ctx, func(tenant install.Tenant) error {
			verifier, err := tenant.Verifier.Open(ctx)
			if err != nil {
				return err
			}
			defer verifier.Close()
			r := &jobRunner{Controller: c, keylime: tenant, verifier: verifier}
			r.runAll(ctx, jobs)
			return nil
		})
	})
	for _, job := range jobs {
		if job.result.Load() == nil {
			c.finish(ctx, job, &jobResult{answer: job.previous}, cmp.Or(err, ctx.Err(), errPanic))
		}
	}
}

// runAll builds all policies before it waits for any host's log.
func (r *jobRunner) runAll(ctx context.Context, jobs []*policyJob) {
	var mu sync.Mutex
	var needLog []*policyJob
	r.runEach(ctx, r.programs.buildSlots, jobs, func(job *policyJob) {
		result, err := r.build(ctx, job, nil)
		if !errors.Is(err, errNeedsLog) {
			r.finish(ctx, job, result, err)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		needLog = append(needLog, job)
	})
	r.runEach(ctx, r.programs.logSlots, needLog, func(job *policyJob) {
		log := r.readLog(ctx, job)
		result, err := r.build(ctx, job, &log)
		r.finish(ctx, job, result, err)
	})
}

// runEach calls work for each job, in one of the slots. It waits for only one slot at a time, so the jobs of
// a later poll take turns with these.
func (r *jobRunner) runEach(ctx context.Context, slots chan struct{}, jobs []*policyJob, work func(*policyJob)) {
	var running sync.WaitGroup
	defer running.Wait()
	for _, job := range jobs {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		running.Go(func() {
			defer func() { <-slots }()
			_ = catchPanic(r.log, func() error { // runPolicyJobs reports a job without a result
				work(job)
				return nil
			})
		})
	}
}

// finish adds an error to the job's answer, and hands the result to the next poll.
func (c *Controller) finish(ctx context.Context, job *policyJob, result *jobResult, err error) {
	answer := &result.answer
	if errors.As(err, new(obstacleError)) {
		answer.Stage = keylimestate.StageBlocked
	}
	if err != nil {
		answer.Detail = normalizeErrorText(err.Error())
	}
	if err != nil && answer.Detail != job.previous.Detail && ctx.Err() == nil {
		c.log.Warn("cannot bring a host's runtime policy up to date", "host", job.host, "error", err)
	}
	result.answer = *answer.Bounded()
	result.finishedAt = time.Now()
	job.result.Store(result)
}

// hostLog is the outcome of reading an IMA log.
type hostLog struct {
	text string
	err  error
}

func (r *jobRunner) readLog(ctx context.Context, job *policyJob) hostLog {
	if job.uuid == "" {
		return hostLog{err: errors.New("the Keylime agent has not registered")}
	}
	ctx, cancel := context.WithTimeout(ctx, logTimeout)
	defer cancel()
	registration, err := r.keylime.Registrar.Registration(ctx, job.uuid)
	if err != nil {
		return hostLog{err: err}
	}
	registration.IP = job.address // the host chooses the registered address
	log, err := registration.IMALog(ctx, r.keylime.Bundle, r.keylime.Certificate, maxLogSize)
	if err == nil && log.Gap != "" {
		err = errors.New(log.Gap)
	}
	return hostLog{text: log.Text, err: err}
}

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
	results, err := r.tenant.Resolve(ctx, packagecache.Request{Host: r.job.host, List: digest, Packages: wants})
	if len(results) != len(wants) {
		return fmt.Errorf("read the package cache: %w", err)
	}
	r.downloadErr = err
	r.builder.setResults(wants, results)
	return nil
}

// update stores the policy, and sets the result.
func (r *jobRun) update(ctx context.Context) error {
	if r.builder.pending > 0 || r.listDigest == "" {
		return r.updateAdditions(ctx)
	}
	mayPrune := (r.job.prunes || r.builder.exceedsLimit()) && len(r.builder.obsoletePrograms()) > 0
	if mayPrune && r.hostLog == nil {
		return errNeedsLog
	}
	if mayPrune && r.hostLog.err == nil && obstacleInLog(r.hostLog.text) == "" {
		r.builder.prune(r.hostLog.text)
	}
	policy := r.buildPolicy()
	incoming, onHost := r.builder.refusals()
	answer := keylimestate.Programs{
		Stage: keylimestate.StageChecked, Assigned: r.job.previous.Assigned,
		List: r.listDigest, Additions: policy.Origin.Digest, Refused: slices.Concat(incoming, onHost),
	}
	// A policy that the verifier has lost needs the check too. It lacks the packages that the host has upgraded
	// since it booted, and the additions may be lost as well.
	if !answer.Assigned || !r.stored.exists {
		if err := r.check(policy, len(onHost), &answer); err != nil {
			return err
		}
	}
	isClean := answer.Stage == keylimestate.StageAssigning
	if answer.Assigned && isClean {
		answer.Stage = keylimestate.StageChecked
	}
	if answer.Stage == keylimestate.StageChecked && len(onHost) > 0 {
		answer.Detail = fmt.Sprintf("the host has the package %s, which %s", onHost[0].Package, onHost[0].Reason.Describe())
	}
	isHeldBack := answer.Assigned && answer.Stage != keylimestate.StageChecked
	if !isHeldBack {
		if err := r.store(ctx, policy); err != nil {
			return err
		}
	}
	r.result.answer = answer
	r.result.isComplete = !isHeldBack
	r.result.mayAssign = isClean && r.builder.list.Ready && len(incoming) == 0
	return nil
}

// updateAdditions handles a host whose packages are not all known. It leaves the host's list unanswered.
func (r *jobRun) updateAdditions(ctx context.Context) error {
	previous := r.job.previous
	answer := keylimestate.Programs{Stage: stageWhileResolving(previous.Assigned), Assigned: previous.Assigned, List: previous.List, Additions: previous.Additions}
	if answer.Assigned { // the refusals belong to that list
		answer.Refused = previous.Refused
		answer.RefusedCount = previous.RefusedCount
	} else {
		answer.List = ""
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
	r.result.answer = answer
	if r.builder.pending > 0 {
		r.result.isPending = true
		r.result.answer.Detail = keylimestate.DownloadingDetail
	}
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
func (r *jobRun) check(policy allowlist.Policy, unresolved int, answer *keylimestate.Programs) error {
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
		answer.Detail = "cannot read the IMA log: " + normalizeErrorText(withoutQuery(r.hostLog.err))
	default:
		answer.Stage, answer.Paths = r.builder.check(policy, r.hostLog.text)
	}
	return nil
}

// withoutQuery removes the nonce from an error's text, so that repeated failures have the same text.
func withoutQuery(err error) string {
	before, query, _ := strings.Cut(err.Error(), "?nonce=")
	_, after, _ := strings.Cut(query, "ima_ml_entry=0")
	return before + after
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
