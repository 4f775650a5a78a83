// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

func TestCompareListsWhatPolicyLacks(t *testing.T) {
	policy := must.Get(parsePolicy([]byte(`{"digests": {"/a": ["aa"]}, "excludes": ["/opt/"], "keyrings": {".ima": ["aa"]}}`)))(t)
	key := testca.NewRSAKey(t)
	policy.keys = []string{string(must.Get(x509.MarshalPKIXPublicKey(key.Public()))(t))}
	digest := sha256.Sum256(nil)
	signature := fmt.Sprintf("030204000000000100%x", must.Get(key.Sign(rand.Reader, digest[:], crypto.SHA256))(t))
	for line, want := range map[string]string{
		"ima-ng sha256:aa /a":                                            "",
		"ima-sig sha256:aa /a ":                                          "",
		"ima-ng sha256:bb /opt/b":                                        "",
		"ima-buf sha256:aa .ima 00":                                      "",
		"ima-buf sha256:aa other 00":                                     "unlisted",
		"ima-ng sha256:bb /tmp/opt/b":                                    "unlisted",
		"ima-ng sha256:bb /a":                                            "changed",
		"ima-ng sha1:bb /a":                                              "not-sha256",
		"ima-ng sha256:00 /a":                                            "open-for-writing",
		"ima-ng sha256:aa /a\nbb  /b":                                    "malformed",
		fmt.Sprintf("ima-sig sha256:%x /b %s", digest, signature):        "",
		"ima-sig sha256:" + strings.Repeat("b", 64) + " /b " + signature: "unlisted",
	} {
		var got string
		for _, missing := range must.Get(policy.compare("base", keylimetenant.Log{Text: "10 ff " + line}))(t).Missing {
			got += missing.Reason
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", line, got, want)
		}
	}
}

func TestCompareReportsWhatItCannotSee(t *testing.T) {
	policy := rules{excludes: []string{"(?!/usr)"}}
	if _, err := policy.compare("base", keylimetenant.Log{}); err == nil {
		t.Error("an empty log passes")
	}
	got := must.Get(policy.compare("base", keylimetenant.Log{Text: "x", Gap: "gap"}))(t)
	if !got.Partial || len(got.Warnings) != 2 {
		t.Errorf("got %+v", got)
	}
}

// FuzzCompare checks that no log can put a line in the format of sha256sum into a report.
func FuzzCompare(f *testing.F) {
	f.Add(`{"digests": {"/a": ["00"]}}`, "10 ff ima-sig sha256:aa /a 03\n"+strings.Repeat("a", 64)+"  /b")
	f.Fuzz(func(t *testing.T, text, log string) {
		policy, _ := parsePolicy([]byte(text))
		result, _ := policy.compare("base", keylimetenant.Log{Text: log})
		for _, missing := range result.Missing {
			if checksumLine.MatchString(missing.Name) || strings.Contains(missing.Name, "\n") {
				t.Errorf("the report contains %q", missing.Name)
			}
		}
	})
}

func TestCompareLimitsMissingEntries(t *testing.T) {
	for lines, wantPartial := range map[int]bool{maxMissing: false, maxMissing + 1: true} {
		report, err := rules{}.compare("base", keylimetenant.Log{Text: strings.Repeat("x\n", lines)})
		if err != nil || len(report.Missing) != maxMissing || report.Partial != wantPartial {
			t.Errorf("%d lines: %d rows, partial: %t, error: %v", lines, len(report.Missing), report.Partial, err)
		}
	}
}
