// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"encoding/base64"
	"testing"

	"funlab.casa/omen/internal/keylime/allowlist"
)

func signedPolicy(policy string) string {
	return `{"signatures": [], "payload": "` + base64.StdEncoding.EncodeToString([]byte(policy)) + `"}`
}

func TestFixedPolicyIsAcceptedOnlyIfItAllowsEverything(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	files := allowlist.List{{Path: "/a", Digest: "01"}: true, {Path: "/opt/b", Digest: "02"}: true}
	const both = `{"digests": {"/a": ["01"], "/opt/b": ["02"]}}`
	for name, tc := range map[string]struct {
		policy   string
		excludes []string
		want     bool
	}{
		"listed":            {policy: signedPolicy(both), want: true},
		"excluded":          {policy: signedPolicy(`{"digests": {"/a": ["01"]}, "excludes": ["/opt/"]}`), want: true},
		"device-mapper":     {policy: `{"digests": {"/a": ["01"], "/opt/b": ["02"]}, "ima": {"dm_policy": {}}}`, want: true},
		"unlisted":          {policy: signedPolicy(`{"digests": {"/a": ["01"]}}`)},
		"other version":     {policy: signedPolicy(`{"digests": {"/a": ["01"], "/opt/b": ["03"]}}`)},
		"missing exclusion": {policy: signedPolicy(both), excludes: []string{"/srv/"}},
		"damaged":           {policy: signedPolicy("{")},
	} {
		verifier := fakeVerifier{"base": tc.policy}
		c := &change{tenant: verifier, name: "base", wanted: Rules{files: files, excludes: tc.excludes}}
		if _, err := c.allow(t.Context()); (err == nil) != tc.want || verifier["base"] != tc.policy {
			t.Errorf("%s: got %v, and the verifier has %s", name, err, verifier["base"])
		}
	}
}

func TestPolicyOfUnknownNameNeedsEveryPolicyToAllow(t *testing.T) {
	verifier := fakeVerifier{"new": `{"digests": {"/a": ["01"]}}`, "old": `{"digests": {"/a": ["02"]}}`}
	wanted := Rules{files: allowlist.List{{Path: "/a", Digest: "01"}: true}}
	for _, tc := range []struct {
		names []string
		want  bool
	}{{names: []string{"new"}, want: true}, {names: []string{"new", "old"}}, {names: []string{"new", "missing"}}, {}} {
		if err := checkEachAllows(t.Context(), verifier, tc.names, wanted); (err == nil) != tc.want {
			t.Errorf("%q: got %v", tc.names, err)
		}
	}
}

func TestPathIsUnlistedOnlyIfNoRuleMayAllowIt(t *testing.T) {
	for name, tc := range map[string]struct {
		policy            allowlist.Policy
		isListed, isKnown bool
	}{
		"listed":      {policy: allowlist.Policy{Files: allowlist.List{{Path: "/opt/hook"}: true}}, isListed: true, isKnown: true},
		"excluded":    {policy: allowlist.Policy{Excludes: []string{"/opt/"}}, isListed: true, isKnown: true},
		"unlisted":    {policy: allowlist.Policy{Files: allowlist.List{{Path: "/opt/other"}: true}}, isKnown: true},
		"signing key": {policy: allowlist.Policy{Keyring: `{"pubkeys": ["a2V5"]}`}},
	} {
		if got, err := listsPath(tc.policy, "/opt/hook"); got != tc.isListed || (err == nil) != tc.isKnown {
			t.Errorf("%s: got %t, %v", name, got, err)
		}
	}
}
