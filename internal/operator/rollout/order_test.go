// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/testutil/baostub"
)

func (r *testRun) applyAll() (results map[string]*Result) {
	results = map[string]*Result{}
	r.applier.OnResult = func(result *Result) { results[result.Host] = result }
	r.applier.withdraw(r.Client, r.all.Hosts)
	r.applier.applyHosts(r.Client, r.all.Hosts)
	return results
}

func TestWithdrawalsDoNotDependOnHost(t *testing.T) {
	for _, failing := range []string{"identify", "join", "withdrawal"} {
		r := newTestRun(t)
		r.diff.Withdrawals = []openbao.Change{openbao.Write("withdrawal", nil)}
		r.diff.Withdrawn = []string{"no secret"}
		r.fail(failing)
		r.Set("PUT "+failing, baostub.Broken())
		result := r.applyAll()["web"]
		if result.Err == nil || !strings.HasPrefix(r.Written(), "PUT withdrawal") || (len(result.InEffect) == 0) != (failing == "withdrawal") {
			t.Errorf("%s fails: got %+v after\n%s", failing, result, r.Written())
		}
	}
}

func TestOldHostKeepsNameUntilNewHostSucceeds(t *testing.T) {
	for _, failure := range []error{nil, errors.New("failed"), remote.ErrManualJoin} {
		r := newTestRun(t)
		r.applier.Fleet = mustParse(t, "[host.web]\nnginx = 'web.test'\n[host.old]\nnginx = 'old.test'")
		old := &planner.HostDiff{Host: "old", Changes: []openbao.Change{openbao.Write("old", nil)}, Handovers: []planner.Handover{{Name: "web.test", To: "web"}}}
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
