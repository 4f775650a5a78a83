// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
)

const maxParallelHosts = 8

// applier executes the plan of [NewPlan] while the fleet lock is held.
type applier struct {
	Rollout
	observed    *planner.Observed
	joinCommand []string // join command without host-specific arguments

	confirmedKeylime *keylimestatus.Attestations // the records from which the confirmed plan was made
	migrations       map[string][]openbao.Change // the requests of the plan's migrations, keyed by path
	usesSSH          bool                        // whether the plan connects to any host

	finishedHosts, totalHosts int
	results                   map[string]*Result      // keyed by host name
	bannedTPMs                map[attest.TPMID]string // host name for each TPM that this rollout has replaced
	unchangedHosts            []string                // hosts of earlier waves that omen could not update
	failedServer              string                  // a host of Keylime's verifier or registrar on which this rollout has failed

	newLoginKeys    sync.Map     // host name for each login key that this rollout has read
	idleConnections atomic.Int32 // number of hosts that wait for a second plan
}

func (a *applier) run(bao *openbao.Client, diff *planner.Diff) error {
	a.usesSSH = len(diff.SSHHosts()) > 0
	if a.usesSSH {
		a.joinCommand = a.baseJoinCommand(bao)
	}
	a.migrations = map[string][]openbao.Change{}
	for _, m := range diff.Migrations {
		for _, change := range m.Requests {
			a.migrations[change.Path] = append(a.migrations[change.Path], change)
		}
	}
	if err := bao.Err(); err != nil {
		return err
	}
	return a.runPhases(bao, diff)
}

// runPhases runs the steps of all hosts, in the order that [planner.Phase] defines.
func (a *applier) runPhases(bao *openbao.Client, diff *planner.Diff) error {
	if err := a.runEarlyPhases(bao, diff); err != nil {
		a.reportStop(diff.Hosts)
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
			r := a.results[d.Host]
			if r.Err == nil { // a host whose withdrawal has failed gains nothing
				r.Err = a.applyHost(bao.Child(), d, r)
			}
			a.disconnect(bao.Context(), d, r)
			r.summarize(d.Steps)
			if openbao.IsUnreachable(r.Err) {
				bao.Fail(r.Err)
			}
			mu.Lock()
			defer mu.Unlock()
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

// maxIdleConnections limits the ssh processes that wait for a second plan.
const maxIdleConnections = 64

// disconnect closes the connection to a host that is done. A host that needs its EK certificate continues in
// a second plan, so the caller of [NewPlan] disconnects it.
func (a *applier) disconnect(ctx context.Context, d *planner.HostDiff, r *Result) {
	if d.SSH == "" {
		return
	}
	continues := errors.As(r.Err, new(*DownloadNeededError))
	if continues && a.idleConnections.Add(1) <= maxIdleConnections {
		return
	}
	a.Runner.Disconnect(ctx, a.Fleet.Find(d.Host))
}

func (a *applier) reportProgress(p Progress) {
	if a.OnProgress != nil {
		p.Finished = a.finishedHosts
		p.Total = a.totalHosts
		a.OnProgress(p)
	}
}

// checkKeylimeServers returns an error if a host's Keylime agent is about to be reconfigured,
// although a Keylime server has failed. The server may still use its old CA, and would then stop
// attesting that agent.
func (a *applier) checkKeylimeServers(h *fleet.Host, d *planner.HostDiff) error {
	switch {
	case a.failedServer == "":
		return nil
	case !hasKeylimeAgent(h):
		return nil
	case !d.RunsJoin() && len(d.Steps.In(planner.Attest)) == 0:
		return nil
	}
	return fmt.Errorf("skipped, because its Keylime agent depends on %s, which has failed", a.failedServer)
}

// applyHost runs the late steps of one host, unless it has to wait for another host.
func (a *applier) applyHost(bao *openbao.Client, d *planner.HostDiff, r *Result) error {
	h := a.Fleet.Find(d.Host)
	if a.holdBack(d, r) {
		a.tryLoginKey(bao, d, r)
		return nil
	}
	if err := a.checkKeylimeServers(h, d); err != nil {
		a.tryLoginKey(bao, d, r)
		return err
	}
	if err := a.runLateSteps(bao, d, r); err != nil {
		return err
	}
	switch {
	case d.SSH != "" && r.SSHError == "":
	case d.New, d.Rejoin:
		r.ManualJoinArgs = append(h.JoinArgs(), d.NegatedArgs...)
	default:
		r.RenewalPending = len(d.AddedNames) > 0 && !d.CannotRenew
	}
	return nil
}
