// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"fmt"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/baostub"
)

func TestResetClearsOnlyFailureThatPlanHasShown(t *testing.T) {
	const allowed, refused = "<nil>", "it was not cleared"
	fleetWith := func(violation *keylimestate.Violation) *keylimestate.Fleet {
		return &keylimestate.Fleet{Hosts: []keylimestate.Host{{Name: "web", Violation: violation}}}
	}
	healthy := fleetWith(nil)
	violated := fleetWith(&keylimestate.Violation{At: time.Unix(1000, 0)})
	violatedAgain := fleetWith(&keylimestate.Violation{At: time.Unix(2000, 0)})
	failed := fleetWith(nil)
	failed.Hosts[0].Status.State = keylimestate.Failing
	for name, tc := range map[string]struct {
		shown    *keylimestate.Fleet
		response any
		want     string
	}{
		"no violation":              {healthy, healthy, allowed},
		"no record":                 {new(keylimestate.Fleet), keylimestate.Fleet{Hosts: []keylimestate.Host{}}, allowed},
		"shown violation":           {violated, violated, allowed},
		"cleared meanwhile":         {violated, healthy, allowed},
		"first violation":           {healthy, violated, refused},
		"later violation":           {violated, violatedAgain, refused},
		"shown failure":             {failed, failed, allowed},
		"first failure":             {healthy, failed, refused},
		"violation after a failure": {failed, violated, refused},
		"unreadable page":           {healthy, baostub.Broken(), "storage failed"},
		"missing page":              {healthy, nil, "returned no data"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestRun(t)
			r.applier.confirmedKeylime = keylimestatus.NewAttestations(tc.shown)
			r.Set("auth/tpm/keylime", tc.response)
			err := r.applier.checkUnchanged(r.Client, r.diff, &planner.Step{Phase: planner.Attest, Resets: true})
			baostub.CheckText(t, fmt.Sprint(err), tc.want, "")
		})
	}
}
