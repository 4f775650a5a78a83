// SPDX-License-Identifier: Apache-2.0

package install

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/install/keylime"
)

// checksNotMade installs the items, and returns the checks that Verify reports as not made.
func (h *host) checksNotMade(items ...Item) (checks []string) {
	h.t.Helper()
	h.must(h.renew(items...))
	for _, finding := range h.installer.Verify(h.t.Context(), items) {
		h.must(finding.Err)
		if _, skipped := finding.NotChecked(); skipped {
			checks = append(checks, finding.Check)
		}
	}
	return checks
}

func TestVerifyNamesTheChecksThatItCannotMake(t *testing.T) {
	for name, row := range map[string]struct {
		item func(*host) Item
		want []string
	}{
		"tenant without agents": {(*host).tenant, []string{checkAgent}},
		"tenant with agents": {func(h *host) Item {
			item := h.tenant()
			item.Agents = []string{testAgent}
			return item
		}, nil},
		"registrar":  {func(h *host) Item { return h.item("registrar", keylime.Registrar) }, nil},
		"push agent": {func(h *host) Item { return h.pushItem(h.ca.RootPEM) }, []string{checkRootUsed, checkAgent}},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t)
			if diff := cmp.Diff(row.want, h.checksNotMade(row.item(h))); diff != "" {
				t.Error(diff)
			}
		})
	}
}
