// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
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
