// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"cmp"
	"errors"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/util/errhint"
)

// runEarlyPhases runs the phases that no host can delay. A failed step does not stop the other withdrawals.
// It fails its host, and runEarlyPhases returns an error only if no host may continue.
func (a *applier) runEarlyPhases(bao *openbao.Client, diff *planner.Diff) error {
	a.results = map[string]*Result{}
	for _, d := range diff.Hosts {
		a.results[d.Host] = newResult(d)
	}
	var releaseErr error
	for phase := planner.Release; phase < planner.Migrate; phase++ {
		errs := openbao.ParallelMap(diff.Hosts, func(d *planner.HostDiff) error { return a.runEarlyPhase(bao, d, phase) })
		failed := slices.IndexFunc(errs, func(err error) bool { return err != nil })
		if phase == planner.Release && failed >= 0 {
			releaseErr = errhint.Errorf("run the same command again to continue",
				"no names were granted, because the names that move away from %s could not be removed: %w", diff.Hosts[failed].Host, errs[failed])
		}
	}
	if releaseErr != nil {
		return releaseErr
	}
	a.recordBans(diff.Hosts)
	var migrations []openbao.Change
	for _, m := range diff.Migrations {
		if r := a.results[m.Host]; r == nil || r.Err == nil {
			migrations = append(migrations, m.Requests...)
		}
	}
	openbao.ParallelMap(migrations, bao.Apply)
	return bao.Err()
}

// runEarlyPhase returns the host's first error so far.
func (a *applier) runEarlyPhase(bao *openbao.Client, d *planner.HostDiff, phase planner.Phase) error {
	r := a.results[d.Host]
	for _, step := range d.Steps.In(phase) {
		if bao.Err() != nil {
			break
		}
		err := a.runStep(bao.Child(), d, step, r)
		if openbao.IsUnreachable(err) {
			bao.Fail(err)
		}
		if err == nil {
			a.noteListedKey(d, step, r)
		}
		if r.Err == nil {
			r.Err = err
		}
	}
	return r.Err
}

func (a *applier) recordBans(hosts []*planner.HostDiff) {
	a.bannedTPMs = map[attest.TPMID]string{}
	for _, d := range hosts {
		if d.TPM == "" || a.results[d.Host].Err != nil {
			continue
		}
		for _, id := range a.observed.Hosts[cmp.Or(d.PreviousName, d.Host)].TPMIDs {
			a.bannedTPMs[id] = d.Host
		}
	}
}

// reportStop reports the results of a rollout that has ended before any host was contacted.
func (a *applier) reportStop(hosts []*planner.HostDiff) {
	for _, d := range hosts {
		r := a.results[d.Host]
		if r.Err == nil {
			r.Err = errors.New("skipped, because the apply has stopped")
		}
		r.summarize(d.Steps)
		a.OnResult(r)
	}
}
