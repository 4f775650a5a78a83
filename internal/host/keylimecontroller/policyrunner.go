// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// A jobRunner runs the jobs that one poll has started.
type jobRunner struct {
	*Controller
	keylime  install.Tenant
	verifier *keylimeapi.Session
}

// runPolicyJobs gives each of the jobs a result.
func (c *Controller) runPolicyJobs(ctx context.Context, jobs []*policyJob) {
	err := c.withRunner(ctx, func(r *jobRunner) { r.runAll(ctx, jobs) })
	cause := cmp.Or(err, ctx.Err(), errPanic) // of each job that has no result
	for _, job := range jobs {
		if job.result.Load() == nil {
			c.finish(ctx, job, &jobResult{answer: job.previous}, cause)
		}
	}
}

// withRunner calls run with a connection of its own to the verifier.
func (c *Controller) withRunner(ctx context.Context, run func(*jobRunner)) error {
	return catchPanic(c.log, func() error {
		return c.tenant.WithKeylime(ctx, func(tenant install.Tenant) error {
			verifier, err := tenant.Verifier.Open(ctx)
			if err != nil {
				return err
			}
			defer verifier.Close()
			run(&jobRunner{Controller: c, keylime: tenant, verifier: verifier})
			return nil
		})
	})
}

// runAll builds all policies before it waits for any host's log.
func (r *jobRunner) runAll(ctx context.Context, jobs []*policyJob) {
	var mu sync.Mutex
	var needLog []*policyJob
	runEach(ctx, r.log, r.programs.buildSlots, jobs, func(job *policyJob) {
		result, err := r.build(ctx, job, nil)
		if !errors.Is(err, errNeedsLog) {
			r.finish(ctx, job, result, err)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		needLog = append(needLog, job)
	})
	runEach(ctx, r.log, r.programs.logSlots, needLog, func(job *policyJob) {
		log := r.readLog(ctx, job.uuid, job.address)
		result, err := r.build(ctx, job, &log)
		r.finish(ctx, job, result, err)
	})
}

// runEach calls work for each job, in one of the slots. It waits for only one slot at a time, so the jobs of
// a later poll take turns with these.
func runEach[Job any](ctx context.Context, log *slog.Logger, slots chan struct{}, jobs []Job, work func(Job)) {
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
			_ = catchPanic(log, func() error { // the caller notices a job without a result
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
	if err != nil && !result.isPending { // the answer may be the previous one
		answer.Downloads = ""
	}
	isNewError := err != nil && answer.Detail != job.previous.Detail
	if isNewError && ctx.Err() == nil {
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

func (r *jobRunner) readLog(ctx context.Context, uuid, address string) hostLog {
	if uuid == "" {
		return hostLog{err: errors.New("the Keylime agent has not registered")}
	}
	ctx, cancel := context.WithTimeout(ctx, logTimeout)
	defer cancel()
	registration, err := r.keylime.Registrar.Registration(ctx, uuid)
	if err != nil {
		return hostLog{err: err}
	}
	if !registration.HasCertificate() { // any client can register, and a forged log could cause a wrong prune
		return hostLog{err: errors.New("the Keylime agent has registered without mTLS")}
	}
	registration.IP = address // the host chooses the registered address
	log, err := registration.IMALog(ctx, r.keylime.Bundle, r.keylime.Certificate, maxLogSize)
	if err == nil && log.Gap != "" {
		err = errors.New(log.Gap)
	}
	return hostLog{text: log.Text, err: err}
}
