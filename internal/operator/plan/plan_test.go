// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"errors"
	"net/http"
	"testing"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/proxy"
)

func TestExecuteRunsStepOnlyIfEarlierWorkAllowsIt(t *testing.T) {
	server := proxy.ServeTLS(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"errors": ["refused"]}`, http.StatusBadRequest)
	}))
	t.Setenv("BAO_ADDR", server.URL)
	t.Setenv("BAO_CACERT", server.CAFile)
	t.Setenv("BAO_TOKEN", "test")
	bao := openbao.Connect(t.Context())
	failed := errors.New("failed")
	for name, tc := range map[string]struct {
		planErr, firstErr      error
		lock                   *openbao.Lock
		changes                []openbao.Change
		continues, isDependent bool
		wantRun                bool
	}{
		"no failure":             {isDependent: true, wantRun: true},
		"planning failed":        {planErr: failed},
		"lock is refused":        {lock: new(openbao.Lock)},
		"own change fails":       {changes: []openbao.Change{openbao.Delete("path")}},
		"first step fails":       {firstErr: failed},
		"plan continues":         {firstErr: failed, continues: true, wantRun: true},
		"dependency fails":       {firstErr: failed, continues: true, isDependent: true},
		"OpenBao is unreachable": {firstErr: &openbao.Error{Err: failed}, continues: true},
	} {
		p := &Plan{Bao: bao.Child(), Lock: tc.lock, ContinueOnError: tc.continues}
		p.Bao.Fail(tc.planErr)
		p.AddFailingStep("first", tc.firstErr)
		second := p.Add("second", tc.changes...)
		ran := false
		second.Action = func(*openbao.Client) error {
			ran = true
			return nil
		}
		if tc.isDependent {
			second.DependsOn = p.Steps[:1]
		}
		err := p.Execute()
		if ran != tc.wantRun || (err == nil) != (name == "no failure") {
			t.Errorf("%s: the second step ran: %t, error: %v", name, ran, err)
		}
	}
}
