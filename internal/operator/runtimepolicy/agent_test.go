// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/must"
)

var unassignedPolicy = keylimestate.HostPolicyPrefix + strings.Repeat("b", 64)

// newFleetVerifier has the agent "checked" with its own policy, the agent "waiting" whose own policy is not assigned
// yet, the agent "named" with the policy base, and the agent "identity" without a policy.
func newFleetVerifier(t *testing.T) changingVerifier {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	own := func(additions, agent string) string {
		return string(must.Get(allowlist.HostPolicy(allowlist.Policy{}, nil, allowlist.Origin{Additions: additions, Agent: agent}).Encode())(t))
	}
	editable := string(must.Get(basePolicy().Encode())(t))
	return changingVerifier{
		fakeVerifier: fakeVerifier{
			hostPolicy: own("omen-local", "checked"), unassignedPolicy: own("web", "waiting"),
			"base": editable, "web": editable, "waiting": placeholder, "identity": placeholder,
		},
		changesAt: time.Now().Add(time.Hour), assigned: map[string]string{"checked": hostPolicy, "named": "base", "web": "base"},
	}
}

func TestCheckOfUUIDUsesAgentsOwnPolicy(t *testing.T) {
	for _, tc := range []struct{ name, uuid, want string }{
		{"omen-local", "checked", hostPolicy}, {"", "checked", hostPolicy}, {"base", "checked", "base"},
		{"web", "waiting", unassignedPolicy}, {"", "waiting", unassignedPolicy},
		{"", "named", "base"}, {"web", "named", "web"},
		{"omen-local", "identity", "omen-local"}, {"", "identity", ""},
	} {
		got, err := policyToCheck(t.Context(), newFleetVerifier(t), tc.name, tc.uuid)
		if got != tc.want || (err != nil) != (tc.want == "") {
			t.Errorf("%+v: got %q, %v", tc, got, err)
		}
	}
}

func TestAddToUUIDChangesAgentsAdditionsOrNamedPolicy(t *testing.T) {
	for name, want := range map[string]string{"checked": "omen-local", "waiting": "web", "named": "base", "web": "web", "identity": "", "missing": ""} {
		verifier := newFleetVerifier(t)
		allowed, err := allowByNameOrUUID(t.Context(), verifier, name, Rules{files: listOf("/srv/job")})
		var changed []string
		for policy, text := range verifier.fakeVerifier {
			if strings.Contains(text, "/srv/job") {
				changed = append(changed, policy)
			}
		}
		if allowed.Policy != want || !slices.Equal(changed, strings.Fields(want)) || (err != nil) != (want == "") {
			t.Errorf("%s: got %+v, %v, and %q have changed", name, allowed, err, changed)
		}
	}
}

func TestAddShowsNewPathsFirst(t *testing.T) {
	verifier := newFleetVerifier(t)
	must.Get(allowByNameOrUUID(t.Context(), verifier, "base", Rules{files: listOf("/a", "/b", "/c", "/d", "/e")}))(t)
	allowed := must.Get(allowByNameOrUUID(t.Context(), verifier, "base", Rules{files: listOf("/a", "/b", "/c", "/d", "/e", "/z", "deb:a:all:1")}))(t)
	if !slices.Equal(allowed.Paths, []string{"/z", "/a", "/b", "/c", "/d"}) {
		t.Errorf("got %q", allowed.Paths)
	}
}
