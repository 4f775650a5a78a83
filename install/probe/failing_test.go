// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/plain"
)

func TestWhatCountsAsFailed(t *testing.T) {
	for _, row := range []struct{ state, status, event, want string }{
		{"9", "FAIL", `"ima.validation.ima-ng.not_in_allowlist"`, "invalid quote, ima.validation.ima-ng.not_in_allowlist"},
		{"9", "", `"a\u001b\nb"`, "invalid quote, a\ufffd b"},
		{"10", "FAIL", `"old"`, "tenant quote failed"},
		{"7", "FAIL", `"internal.verifier.no_quote"`, "attestation failed, internal.verifier.no_quote"},
		{"null", "FAIL", "null", "attestation failed"},
		{"7", "FAIL", `"internal.verifier.not_reachable"`, ""},
		{"7", "FAIL", `"internal.verifier.not_reachable_v"`, ""},
		{"7", "FAIL", "null", ""},
		{"3", "PASS", `"ima.of_last_week"`, ""},
		{"4", "PASS", "null", ""},
		{"8", "PENDING", "null", ""},
		{"99", "", "null", ""},
		{"null", "TIMEOUT", "null", ""},
		{"null", "PENDING", "null", ""},
	} {
		agent := fmt.Sprintf(`{"operational_state": %s, "attestation_status": %q, "last_event_id": %s}`, row.state, row.status, row.event)
		failing, err := readFailing(strings.NewReader(`{"code": 200, "results": {"a": ` + agent + `, "../b": ` + agent + `}, "status": "Success"}`))
		if err != nil || failing["a"] != row.want || len(failing) != min(1, len(row.want)) {
			t.Errorf("%s: %q, %v", agent, failing, err)
		}
	}
}

func TestListsOfAgents(t *testing.T) {
	agents := func(count, size int) string {
		return `{"results": {` + strings.Repeat(`"a": {"v": "`+strings.Repeat("v", size)+`"}, `, count) + `"last": {"operational_state": 9}}}`
	}
	if failing, err := readFailing(strings.NewReader(agents(3000, 700))); err != nil || len(failing) != 1 {
		t.Errorf("two megabytes: %v, %v", failing, err)
	}
	for name, text := range map[string]string{
		"empty": "", "no results": "{}", "null": `{"results": null}`, "not in bulk": `{"results": {"uuids": [["a"]]}}`, "a page": "<html>",
		"cut": strings.TrimSuffix(agents(1, 1), "}"), "a long agent": agents(1, 2*maxAnswer), "too many": agents(maxListed, 0),
	} {
		if _, err := readFailing(strings.NewReader(text)); err == nil {
			t.Errorf("%s is read", name)
		}
	}
}

func FuzzFailing(f *testing.F) {
	f.Add(`{"code": 200, "results": {"a": {"operational_state": 9, "last_event_id": "ima"}, "b": {"operational_state": null}}}`)
	f.Fuzz(func(t *testing.T, text string) {
		failing, _ := readFailing(strings.NewReader(text)) //nolint:errcheck // what it has read is judged
		for agent, why := range failing {
			if !uuid.MatchString(agent) || why != plain.Line(why) || len(why) > 2*maxEvent {
				t.Errorf("%q: %q", agent, why)
			}
		}
	})
}
