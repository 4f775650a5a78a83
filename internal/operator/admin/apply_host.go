// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"errors"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

const maxParallelHosts = 8

// applier does the plan of [Apply], under the fleet's lock.
type applier struct {
	Rollout
	observed    *fleet.Observed
	joinCommand []string // by which hosts join
}

// run takes names away before it gives any.
func (a *applier) run(bao *openbao.Client, diff *fleet.Diff) error {
	if len(diff.BySSH()) > 0 {
		a.joinCommand = a.baseJoinCommand(bao)
	}
	if err := bao.Err(); err != nil {
		return err
	}
	for _, d := range diff.Hosts {
		if _, err := applyAll(bao, d.Frees...); err != nil {
			return errhint.Errorf("run omen apply again to continue", "no names were granted: names of %s must be removed first: %w", d.Host, err)
		}
	}
	openbao.Each(diff.Migrations(), bao.Make)
	if err := bao.Err(); err != nil {
		return err
	}
	return a.applyHosts(bao, diff.Hosts)
}

// applyHosts works on Keylime's servers first, because an agent starts only while its registrar listens.
func (a *applier) applyHosts(bao *openbao.Client, all []*fleet.Difference) error {
	servers := fleet.Where(all, func(d *fleet.Difference) bool {
		h := a.Fleet.Find(d.Host)
		return h.Runs("registrar") || h.Runs("verifier")
	})
	results := a.applyConcurrently(bao, servers)
	results = append(results, a.applyConcurrently(bao, fleet.Minus(all, servers...))...)
	return Outcome(results)
}

// applyConcurrently works on several hosts at once, as long as OpenBao answers.
func (a *applier) applyConcurrently(bao *openbao.Client, hosts []*fleet.Difference) (results []*Result) {
	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(maxParallelHosts)
	for _, d := range hosts {
		group.Go(func() error {
			r := &Result{Host: d.Host, TPM: d.TPM}
			if r.Err = a.applyHost(bao.Try(), d, r); openbao.Unreachable(r.Err) {
				bao.Fail(r.Err)
			}
			mu.Lock()
			defer mu.Unlock()
			if r.Err != nil {
				r.Error = r.Err.Error()
			}
			results = append(results, r)
			a.Report(r)
			return r.Err
		})
	}
	_ = group.Wait() // each result has its error
	return results
}

// Outcome returns an *[Unfinished] if any host has failed, and otherwise nil.
func Outcome(results []*Result) error {
	rolloutErr := &Unfinished{All: len(results)}
	for _, r := range results {
		if r.Err != nil {
			rolloutErr.Errors = append(rolloutErr.Errors, r.Err)
		}
	}
	if len(rolloutErr.Errors) == 0 {
		return nil
	}
	return errhint.Errorf("fix this, then run omen apply again to continue", "%w", rolloutErr)
}

// applyHost makes the changes of one host until one fails, so a host without its PKI roles has no
// record either. Nothing changes for a host that has to join, and cannot.
func (a *applier) applyHost(bao *openbao.Client, d *fleet.Difference, r *Result) (err error) {
	h, changes, useSSH := a.Fleet.Find(d.Host), d.Changes, d.SSH != ""
	var prepareErr error
	if useSSH {
		prepareErr = a.prepare(bao, h, d, r)
		useSSH = prepareErr == nil
	}
	switch {
	case !d.Must && errors.Is(prepareErr, remote.ErrByHand):
		r.NotReached, prepareErr = prepareErr.Error(), nil
		if d.Joins {
			changes = append(changes, d.Joined) // omen will not see it join
		}
	case prepareErr != nil && d.Joins:
		return prepareErr
	}
	skipped, err := applyAll(bao, changes...)
	for _, change := range skipped {
		r.Left = append(r.Left, string(change.Verb)+" "+change.Path)
	}
	switch err = cmp.Or(err, prepareErr); {
	case err != nil:
	case useSSH:
		err = a.runAgent(bao, h, d, r)
	case d.New || d.Again:
		r.Joins = append(h.Words(), d.Drops...)
	default:
		r.Later = len(d.Gains) > 0
	}
	if err == nil {
		_, err = applyAll(bao, d.Attest...)
	}
	if openbao.Answered(err) && r.TPM != "" && strings.Contains(err.Error(), "tombstone/"+string(r.TPM)) {
		err = errhint.Errorf("if this board may come back: "+termsafe.Command("omen", "release", string(r.TPM)), "%w", err)
	}
	return err
}
