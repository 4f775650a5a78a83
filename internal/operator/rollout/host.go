// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

const maxParallelHosts = 8

// applier executes the plan of [Apply] while the fleet lock is held.
type applier struct {
	Rollout
	observed    *planner.Observed
	joinCommand []string // join command without host-specific arguments

	finishedHosts, totalHosts int
	withdrawalErrs            map[string]error // keyed by host name
	unchangedHosts            []string         // hosts of earlier waves that omen could not update
	failedServer              string           // a host of Keylime's verifier or registrar on which this rollout has failed
}

// run applies the diff. It first removes each moved DNS name or IP address from its previous host,
// so that two hosts are never allowed the same name. All other withdrawals follow before any host is
// contacted, so that no host can delay them.
func (a *applier) run(bao *openbao.Client, diff *planner.Diff) error {
	if len(diff.SSHHosts()) > 0 {
		a.joinCommand = a.baseJoinCommand(bao)
	}
	if err := bao.Err(); err != nil {
		return err
	}
	for _, d := range diff.Hosts {
		if _, err := plan.ApplyAll(bao, d.NameReleases...); err != nil {
			return errhint.Errorf("run \"omen apply\" again to continue", "no names were granted, because the names that move away from %s could not be removed: %w", d.Host, err)
		}
	}
	a.withdraw(bao, diff.Hosts)
	openbao.ParallelMap(diff.Migrations(), bao.Apply)
	if err := bao.Err(); err != nil {
		return err
	}
	return a.applyHosts(bao, diff.Hosts)
}

// applyConcurrently applies the changes of up to maxParallelHosts hosts at a time. It records an
// error if OpenBao becomes unreachable.
func (a *applier) applyConcurrently(bao *openbao.Client, hosts []*planner.HostDiff) (results []*Result) {
	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(maxParallelHosts)
	for _, d := range hosts {
		group.Go(func() error {
			mu.Lock()
			a.reportProgress(Progress{Diff: d})
			mu.Unlock()
			start := time.Now()
			r := &Result{Host: d.Host, TPM: d.TPM}
			r.Err = a.applyHost(bao.Child(), d, r)
			if !r.isUpdated() && a.withdrawalErrs[d.Host] == nil {
				r.InEffect = d.Withdrawn
			}
			if openbao.IsUnreachable(r.Err) {
				bao.Fail(r.Err)
			}
			mu.Lock()
			defer mu.Unlock()
			if r.Err != nil {
				r.Error = r.Err.Error()
			}
			results = append(results, r)
			a.finishedHosts++
			a.reportProgress(Progress{Diff: d, Result: r, Elapsed: time.Since(start)})
			a.OnResult(r)
			return r.Err
		})
	}
	_ = group.Wait() // errors are recorded in the results
	return results
}

func (a *applier) reportProgress(p Progress) {
	if a.OnProgress != nil {
		p.Finished = a.finishedHosts
		p.Total = a.totalHosts
		a.OnProgress(p)
	}
}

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
	return errhint.Errorf("fix the errors above, then run \"omen apply\" again to continue", "%w", rolloutErr)
}

// checkKeylimeServers returns an error if a host's Keylime agent is about to be reconfigured,
// although a Keylime server has failed. The server may still use its old CA, and would then stop
// attesting that agent.
func (a *applier) checkKeylimeServers(h *fleet.Host, d *planner.HostDiff) error {
	hasAgent := h.Runs("agent") || h.PushAgent
	if a.failedServer == "" || !hasAgent || !d.RunsJoin && len(d.AttestChanges) == 0 {
		return nil
	}
	return fmt.Errorf("skipped, because its Keylime agent depends on %s, which has failed", a.failedServer)
}

// applyHost applies the changes of one host in order. It stops at the first failure, so a host's
// record is never written without its PKI roles. It grants nothing if the host must join over SSH
// and the prepare step fails.
func (a *applier) applyHost(bao *openbao.Client, d *planner.HostDiff, r *Result) (err error) {
	h := a.Fleet.Find(d.Host)
	if err := a.withdrawalErrs[d.Host]; err != nil {
		return err
	}
	if a.holdBack(d, r) {
		return nil
	}
	if err := a.checkKeylimeServers(h, d); err != nil {
		return err
	}
	changes := d.Changes
	useSSH := d.SSH != ""
	var prepareErr error
	if useSSH {
		prepareErr = a.prepare(bao, h, d, r)
		useSSH = prepareErr == nil
	}
	switch {
	case !d.SSHRequired && errors.Is(prepareErr, remote.ErrManualJoin):
		r.SSHError = prepareErr.Error()
		prepareErr = nil
		if d.RunsJoin {
			// The operator will run the join by hand, so omen cannot wait for it. Apply the final
			// change now.
			changes = append(changes, d.AfterJoin)
		}
	case prepareErr != nil && d.RunsJoin, errors.Is(prepareErr, errOtherNamespace):
		return prepareErr
	}
	skipped, err := plan.ApplyAll(bao, changes...)
	for _, change := range skipped {
		r.SkippedChanges = append(r.SkippedChanges, string(change.Verb)+" "+change.Path)
	}
	if err == nil {
		err = prepareErr
	}
	switch {
	case err != nil:
	case useSSH:
		err = a.runAgent(bao, h, d, r)
	case d.New || d.Rejoin:
		r.ManualJoinArgs = append(h.JoinArgs(), d.NegatedArgs...)
	default:
		r.RenewalPending = len(d.AddedNames) > 0
	}
	if err == nil {
		_, err = plan.ApplyAll(bao, d.AttestChanges...)
	}
	if openbao.IsResponseError(err) && r.TPM != "" && strings.Contains(err.Error(), "tombstone/"+string(r.TPM)) {
		err = errhint.Errorf("this TPM is banned. To let it enrol again, run: "+termsafe.Command("omen", "unban", string(r.TPM)), "%w", err)
	}
	return err
}
