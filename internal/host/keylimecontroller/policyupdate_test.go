// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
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
