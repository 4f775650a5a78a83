// SPDX-License-Identifier: Apache-2.0

package join

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// newStagingPlan is like newPlan, but for an OpenBao at another address.
func newStagingPlan(t *testing.T, roots, listenerCAs string) *plan {
	t.Helper()
	p := newPlan(t, roots, listenerCAs)
	p.document.Addresses = []string{"https://staging.example.test:8200"}
	p.rawDocument = must.Get(p.document.Encode())(t)
	return p
}

func TestJoinedHostMovesToOtherOpenBaoOnlyWithForce(t *testing.T) {
	a, b := newRootPEM(t, "A"), newRootPEM(t, "B")
	for name, tc := range map[string]struct {
		offered   *plan
		rotatedTo string
		isMove    bool
	}{
		"other OpenBao":          {offered: newStagingPlan(t, b, a), isMove: true},
		"renamed":                {offered: newStagingPlan(t, a, a)},
		"renamed after rotation": {offered: newStagingPlan(t, b, a), rotatedTo: b},
		"rebuilt":                {offered: newPlan(t, b, b)},
	} {
		h := newHostState(t, newPlan(t, a, a))
		if tc.rotatedTo != "" {
			writeFile(t, h.joinFile(pkiRootName), tc.rotatedTo)
		}
		j := h.newJoin(tc.offered)
		_, err := j.makePlan(t.Context(), h)
		if tc.isMove {
			wantError(t, err, "belongs to the fleet at https://bao.example.test:8200, but")
		} else if err != nil {
			t.Errorf("%s: %v", name, err)
		}
		j.Force = true
		must.Get(j.makePlan(t.Context(), h))(t)
	}
}

func TestRetiredRootHintTakesHostBackFromOtherFleet(t *testing.T) {
	first := newPlan(t, newRootPEM(t, "A"), newRootPEM(t, "listener X"))
	staging := newStagingPlan(t, newRootPEM(t, "B"), newRootPEM(t, "listener Y"))
	h := newHostState(t, staging)
	h.storeDocument(t, first)
	must.OK(t, h.retireRoots(staging))
	h.storeDocument(t, staging)

	j := h.newJoin(first)
	j.Force = true
	_, err := j.makePlan(t.Context(), h)
	wantError(t, err, "has retired")
	hint := errhint.Of(err)
	if !strings.Contains(hint, "belongs to the fleet at https://staging.example.test:8200") {
		t.Errorf("the hint is %q", hint)
	}
	j.TrustRoots = strings.Split(hint, " --trust-root ")[1:]
	must.Get(j.makePlan(t.Context(), h))(t)
}
