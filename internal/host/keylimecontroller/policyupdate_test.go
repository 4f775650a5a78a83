// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/testutil/fakekeylime"
	"funlab.casa/omen/internal/testutil/must"
)

func TestCheckThatRunsOutOfTimeIsNotClean(t *testing.T) {
	policy := allowlist.HostPolicy(allowlist.Policy{}, allowlist.List{program("ls=1"): true}, allowlist.Origin{})
	run := &jobRun{hostLog: &hostLog{text: imaLog("ls=1")}, builder: &policyBuilder{list: new(packagelist.List)}}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var answer keylimestate.Programs
	must.OK(t, run.check(ctx, policy, 0, &answer))
	if answer.Stage != keylimestate.StageResolving || !strings.Contains(answer.Detail, "cannot check the IMA log") {
		t.Errorf("got %+v", answer)
	}
}

// The impostor is a local user of the host, who has replaced the registration and listens on another port.
func TestLogWithoutMTLSCausesNoPrune(t *testing.T) {
	f := newCheckedFleet(t)
	f.send(packagelist.List{Installed: packages("ls=2")})
	f.settle()
	impostor := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(fakekeylime.OK(map[string]string{"supported_version": "2.1", "ima_measurement_list": imaLog("ls=2")}))
	}))
	defer impostor.Close()
	f.apply("no-mtls")
	f.Registrations["web"].Port = probe.Port(impostor.Listener.Addr().String())
	f.prune()
	f.checkAllows("ls=1", "ls=2", "sh=1")
}

func TestFailingSourceLeavesEarlierRefusalInPlace(t *testing.T) {
	errSource := errors.New("a source is down")
	installed := packages("ls=1", "zip=1")
	for name, tc := range map[string]struct {
		list packagelist.List
		err  error
		want string
	}{
		"upgrade":           {packagelist.List{Installed: installed, Incoming: incoming("ls=2")}, errSource, "checked zip:unknown assigned"},
		"download":          {packagelist.List{Installed: installed, Incoming: incoming("ls=2")}, nil, "checked zip:unknown assigned unanswered"},
		"incoming package":  {packagelist.List{Installed: installed, Incoming: incoming("zip=1")}, errSource, "checked zip:unknown assigned unanswered"},
		"undecided package": {packagelist.List{Installed: packages("zip=1", "cat=1")}, errSource, "checked zip:unknown assigned unanswered"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newCheckedFleet(t)
			f.results["zip=1"] = unknown
			f.send(packagelist.List{Installed: installed})
			f.settle()

			f.results["zip=1"] = pending
			f.results["cat=1"] = pending
			f.resolveErr = tc.err
			f.send(tc.list)
			f.apply("new-settings")
			f.settle()
			f.checkAnswer(tc.want)
			isAnswered := !strings.HasSuffix(tc.want, "unanswered")
			if slices.Contains(f.Changes, addAgent) != isAnswered {
				t.Errorf("changes %q", f.Changes)
			}
			if detail := f.web().Programs.Detail; tc.err != nil && detail != tc.err.Error() {
				t.Errorf("detail %q", detail)
			}
		})
	}
}
