// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
)

func TestSuggestNextSteps(t *testing.T) {
	loggedIn := openbao.Host{Name: "web", State: "active", Roles: []string{"omen"}, LastSeen: time.Now()}
	refusedBy := func(rule string) openbao.Host {
		h := loggedIn
		h.LastRefusal = &openbao.Refusal{Rule: rule}
		return h
	}
	withoutRole := loggedIn
	withoutRole.Roles = nil
	for name, tc := range map[string]struct {
		host openbao.Host
		want string
	}{
		"no certificate":           {loggedIn, "Add a profile to it in fleet.toml"},
		"no role":                  {withoutRole, "bao write auth/tpm/host/web roles=ROLE"},
		"boot":                     {refusedBy("boot-policy"), "omen baseline promote web"},
		"TPM taken":                {refusedBy("tpm-taken"), "omen unban TPM_ID"},
		"untrusted EK certificate": {refusedBy("ek-certificate"), "bao read auth/tpm/config"},
		"another rule":             {refusedBy("audience"), "omen-agent status"},
	} {
		d := HostDetail{Host: Host{Host: tc.host}}
		if got := strings.Join(d.suggestNextSteps("auth/tpm"), "; "); !strings.Contains(got, tc.want) {
			t.Errorf("%s: %q", name, got)
		}
	}
}
