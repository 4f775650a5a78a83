// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

func TestCompareListsWhatPolicyLacks(t *testing.T) {
	policy := must.Get(ParsePolicy([]byte(`{"digests": {"/a": ["aa"]}, "excludes": ["/opt/"], "keyrings": {".ima": ["aa"]}}`)))(t)
	key := testca.NewRSAKey(t)
	policy.Keyring = fmt.Sprintf(`{"pubkeys": [%q]}`, base64.StdEncoding.EncodeToString(must.Get(x509.MarshalPKIXPublicKey(key.Public()))(t)))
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
		for _, missing := range must.Get(Compare(t.Context(), policy, "10 ff "+line))(t).Missing {
			got += string(missing.Reason)
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", line, got, want)
		}
	}
}

// FuzzCompare checks that no log can put a line in the format of sha256sum into a report.
func FuzzCompare(f *testing.F) {
	f.Add(`{"digests": {"/a": ["00"]}}`, "10 ff ima-sig sha256:aa /a 03\n"+strings.Repeat("a", 64)+"  /b")
	f.Fuzz(func(t *testing.T, text, log string) {
		policy, _ := ParsePolicy([]byte(text))
		for _, missing := range must.Get(Compare(t.Context(), policy, log))(t).Missing {
			if strings.Contains(missing.Name, "  ") || strings.Contains(missing.Name, "\n") {
				t.Errorf("the report contains %q", missing.Name)
			}
		}
	})
}

func TestGeneratedProgramsAreExcludedOnlyWithTheirTool(t *testing.T) {
	for path, tool := range map[string]string{
		"/etc/console-setup/cached_setup_font.sh":                                "/usr/bin/setupcon",
		"/etc/.git/hooks/pre-commit":                                             "/usr/bin/etckeeper",
		"/var/lib/docker/tmp/qemu-check723038260/check":                          "/usr/sbin/dockerd",
		"/var/lib/cloud/instances/i-0a1/scripts/runcmd":                          "/usr/bin/cloud-init",
		"/var/spool/postfix/lib/libnss_systemd.so.2":                             "/usr/sbin/postfix",
		"/var/spool/postfix/usr/lib/x86_64-linux-gnu/libgcc_s.so.1":              "/usr/sbin/postfix",
		"/usr/lib/modules/6.12.0-amd64/updates/dkms/acpi_call.ko.xz":             "/usr/sbin/dkms",
		"/var/lib/dkms/acpi-call/1.2/6.12.0-amd64/x86_64/module/acpi_call.ko.xz": "/usr/sbin/dkms",
	} {
		with, warnings := NewMatcher(HostPolicy(Policy{}, listOf(tool), Origin{}))
		without, _ := NewMatcher(HostPolicy(Policy{}, listOf("/usr/bin/ls"), Origin{}))
		if !with.Excludes(path) || without.Excludes(path) || len(warnings) > 0 {
			t.Errorf("%s: excluded with %s: %t, and without: %t. Warnings: %q", path, tool, with.Excludes(path), without.Excludes(path), warnings)
		}
		// Other accounts can write to the first two directories.
		for _, other := range []string{"/var/spool/postfix/maildrop/lib/libx.so", "/var/spool/postfix/incoming/libx.so", "/etc/console-setup/x.sh", "/etc/.git/hooks/x", "/usr/lib/modules/6.12.0-amd64/kernel/x.ko"} {
			if with.Excludes(other) {
				t.Errorf("%s excludes %s", tool, other)
			}
		}
	}
}
