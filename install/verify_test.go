// SPDX-License-Identifier: Apache-2.0

package install

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
)

// skippedChecks installs the items, and returns the checks that Verify reports as skipped.
func (h *testHost) skippedChecks(items ...Item) (checks []string) {
	h.t.Helper()
	must.OK(h.t, h.renew(items...))
	for _, finding := range h.installer.Verify(h.t.Context(), items) {
		must.OK(h.t, finding.Err)
		if _, skipped := finding.NotChecked(); skipped {
			checks = append(checks, finding.Check)
		}
	}
	return checks
}

func TestVerifyReportsSkippedChecks(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		item func(*testHost) Item
		want []string
	}{
		"tenant without agents": {(*testHost).tenantItem, []string{agentAttestedCheck}},
		"tenant with agents": {func(h *testHost) Item {
			item := h.tenantItem()
			item.Agents = []string{testAgent}
			return item
		}, nil},
		"registrar":  {func(h *testHost) Item { return h.item("registrar", keylime.Registrar) }, nil},
		"push agent": {func(h *testHost) Item { return h.pushAgentItem(h.ca.RootPEM) }, []string{rootInUseCheck, agentAttestedCheck}},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			if diff := cmp.Diff(tc.want, h.skippedChecks(tc.item(h))); diff != "" {
				t.Error(diff)
			}
		})
	}
}
