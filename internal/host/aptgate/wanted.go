// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"context"
	"slices"
	"time"

	"funlab.casa/omen/internal/host/wallclock"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
)

// wanted returns the list that OpenBao should have.
func (l *Loop) wanted(ctx context.Context, current stored, stamp string, now time.Time) (packagelist.List, error) {
	list, err := l.gate.System.List(ctx)
	if err != nil {
		return list, err
	}
	jobs, err := l.gate.System.Jobs()
	if err != nil {
		return list, err
	}
	if current.isChecked() {
		list.UserJobs = sampleUserJobs(jobs.Users)
		return forCheckedHost(current.readable(list), current, now), nil
	}
	list.UserJobs = current.list.UserJobs // a user who keeps changing a crontab must not keep changing the list
	list.Strays = current.list.Strays
	list.MoreStrays = current.list.MoreStrays
	isAssigning := current.stage() == keylimestate.StageAssigning
	if isAssigning || current.stage() == keylimestate.StageUnlisted { // only these stages depend on stray programs
		if l.needsScan(current, stamp, now) || !slices.Equal(jobs.System, l.scan.jobs.System) {
			return list, errNeedsScan
		}
		list.UserJobs = sampleUserJobs(l.scan.jobs.Users)
		l.cleared.update(current)
		list.Strays, list.MoreStrays = sampleStrays(l.cleared.omitFrom(l.scan.paths))
	}
	awaitsAnswer := current.list.Ready && current.answer() == nil
	list.Ready = (isAssigning || awaitsAnswer) && !list.MoreStrays
	return current.readable(list), nil
}

// clearedStrays are the stray programs that have passed the controller's check in earlier lists. A host with
// more than one list can hold sends them in turn, and is ready only with the last.
type clearedStrays struct {
	additions string // digest of the additions that cover the paths
	paths     map[string]bool
}

// update records the outcome for the stored list. Changed additions may no longer cover the earlier paths.
func (c *clearedStrays) update(current stored) {
	answer := current.answer()
	if answer == nil {
		return
	}
	if c.paths == nil || answer.Additions != c.additions {
		*c = clearedStrays{additions: answer.Additions, paths: map[string]bool{}}
	}
	// The last paths stay in the list, so that the list stops changing.
	if answer.Stage == keylimestate.StageAssigning && current.list.MoreStrays {
		for _, name := range current.list.Strays {
			c.paths[name] = true
		}
	}
}

func (c *clearedStrays) omitFrom(paths []string) []string {
	return slices.DeleteFunc(slices.Clone(paths), func(name string) bool { return c.paths[name] })
}

// needsScan reports whether the last search for stray programs is out of date.
func (l *Loop) needsScan(current stored, stamp string, now time.Time) bool {
	becomesReady := current.stage() == keylimestate.StageAssigning && !current.list.Ready
	if becomesReady && now.Sub(l.scan.time) > scanLifetime {
		return true
	}
	return l.scan.stamp != stamp || l.hasStrayChanged(now)
}

// hasStrayChanged reports whether the operator has deleted or repaired a stray program since the last search.
func (l *Loop) hasStrayChanged(now time.Time) bool {
	return !l.scan.time.Equal(now) && l.gate.System.AnyChanged(l.scan.paths, l.scan.time)
}

// forCheckedHost returns the stored list if that still serves, and otherwise list. Until a reboot, the hook's
// list is good for a day, so that one run of unattended-upgrades causes one write.
func forCheckedHost(list packagelist.List, current stored, now time.Time) packagelist.List {
	age := now.Sub(current.list.Time)
	isFromRecentHook := len(current.list.Incoming) > 0 && age < min(hookListLifetime, wallclock.Uptime())
	if !isFromRecentHook {
		if isSame(withoutChecks(current.list), list) {
			return current.list
		}
		return list
	}
	// A refusal of an installed package is a problem in "omen status", which must end with that package.
	isGone := func(r keylimestate.Refusal) bool {
		return slices.Contains(current.list.Installed, r.Package) && !slices.Contains(list.Installed, r.Package)
	}
	if covers(current.list, list) && !slices.ContainsFunc(current.Answer.Refused, isGone) {
		return current.list
	}
	// unattended-upgrades or "dpkg -i" may be about to take dpkg's lock.
	kept := list
	kept.Incoming = current.list.Incoming
	if fits(kept) {
		return kept
	}
	return list
}

// withoutChecks returns a list without the fields that matter only before the assignment.
func withoutChecks(list packagelist.List) packagelist.List {
	list.Ready = false
	list.Strays = nil
	list.MoreStrays = false
	return list
}
