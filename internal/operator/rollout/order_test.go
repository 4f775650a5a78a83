// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/testutil/baostub"
)

func (r *testRun) applyAll() (results map[string]*Result) {
	results = map[string]*Result{}
	r.applier.OnResult = func(result *Result) { results[result.Host] = result }
	r.applier.runPhases(r.Client, r.all)
	return results
}

func TestResultFollowsTheStepsThatRan(t *testing.T) {
	deny := func(path string) func(*testRun) { return func(r *testRun) { r.Set("PUT "+path, baostub.Denied()) } }
	const all, late = "release first second", "grant join joined retire attest"
	for name, tc := range map[string]struct {
		change                              func(*testRun)
		inEffect, done, unfinished, notDone string
	}{
		"success":              {change: func(*testRun) {}},
		"release is denied":    {change: deny("release"), inEffect: "first second", notDone: "release " + late},
		"withdrawal is denied": {change: deny("first"), inEffect: "release second", notDone: "first " + late},
		"withdrawal may have been stored": {
			change: func(r *testRun) { r.Set("PUT first", baostub.Broken()) }, inEffect: "release second", unfinished: "first", notDone: late,
		},
		"migration is denied":  {change: deny("migrate"), inEffect: all, notDone: late},
		"identification fails": {change: func(r *testRun) { r.fail("identify") }, inEffect: all, notDone: late},
		"join fails":           {change: func(r *testRun) { r.fail("join") }, inEffect: all, done: "grant", unfinished: "join", notDone: "joined retire attest"},
		"host is unreachable": {
			change: func(r *testRun) { r.failures["identify"] = remote.ErrManualJoin }, inEffect: all, done: "grant joined attest", notDone: "join retire",
		},
		"host is held back": {change: func(r *testRun) {
			r.applier.unchangedHosts = []string{"new"}
			r.diff.Handovers = []planner.Handover{{To: "new"}}
		}, inEffect: all, notDone: late},
		"old certificate is in use": {change: func(r *testRun) {
			r.served = []remote.InstalledCertificate{{KeptReason: "presented"}, {UnverifiedReason: "other certificate"}}
		}, notDone: "retire"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestRun(t)
			for _, step := range []*planner.Step{writeStep(planner.Withdraw, "first"), writeStep(planner.Withdraw, "second"), writeStep(planner.Release, "release")} {
				step.Effects = []string{step.Sentence}
				r.add(step)
			}
			retireRole(r)
			r.all.Migrations = []planner.Migration{{Host: "web", Step: writeStep(planner.Migrate, "migrate")}}
			tc.change(r)
			result := r.applyAll()["web"]
			got := fmt.Sprint(result.InEffect, result.Done, result.Unfinished, result.NotDone)
			if want := fmt.Sprintf("[%s] [%s] [%s] [%s]", tc.inEffect, tc.done, tc.unfinished, tc.notDone); got != want {
				t.Errorf("got  %s\nwant %s", got, want)
			}
			for _, path := range slices.Concat(result.InEffect, result.Done) {
				baostub.CheckText(t, r.Written(), "PUT "+path, "")
			}
			if tc.inEffect != "" && tc.inEffect != all {
				baostub.CheckText(t, r.Written(), "PUT second", "PUT migrate") // a migration may grant something
			}
		})
	}
}

func TestOldHostKeepsNameUntilNewHostSucceeds(t *testing.T) {
	for _, failure := range []error{nil, errors.New("failed"), remote.ErrManualJoin} {
		r := newTestRun(t)
		r.applier.Fleet = mustParse(t, "[host.web]\nnginx = 'web.test'\n[host.old]\nnginx = 'old.test'")
		old := &planner.HostDiff{Host: "old", Steps: planner.Steps{writeStep(planner.Grant, "old")}, Handovers: []planner.Handover{{Name: "web.test", To: "web"}}}
		r.all.Hosts = []*planner.HostDiff{old, r.diff}
		r.failures["identify"] = failure
		result := r.applyAll()["old"]
		if strings.Contains(r.Written(), "PUT old") != (failure == nil) || strings.Contains(fmt.Sprint(result.Notes), "keeps serving web.test until") == (failure == nil) {
			t.Errorf("%v: got %+v after\n%s", failure, result, r.Written())
		}
		r.diff.Handovers = []planner.Handover{{Name: "old.test", To: "old"}}
		if wave := r.applier.nextWave(r.all.Hosts); len(wave) != 2 {
			t.Errorf("of two hosts that swap names, %d are applied", len(wave))
		}
	}
}
