// SPDX-License-Identifier: Apache-2.0

package join

import (
	"testing"

	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/must"
)

func TestJoinedHostChangesNamespaceOnlyWithForce(t *testing.T) {
	root := newRootPEM(t, "root")
	first := newPlan(t, root, root)
	h := newHostState(t, first)
	next := must.Get(joindoc.Parse(first.rawDocument))(t)
	next.Namespace = "production"
	j := h.newJoin(&plan{rawDocument: must.Get(next.Encode())(t)})
	_, err := j.makePlan(t.Context(), h)
	wantError(t, err, `in the namespace "production"`)

	j.Force = true
	must.Get(j.makePlan(t.Context(), h))(t)

	j.Force = false
	h.document = []byte("{")
	_, err = j.makePlan(t.Context(), h)
	wantError(t, err, "document.json is damaged")
}
