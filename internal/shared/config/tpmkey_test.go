// SPDX-License-Identifier: Apache-2.0

package config

import (
	"strings"
	"testing"
)

// TestTPMKeyRequiresLoadsTSS2 checks that a certificate can use a TPM-resident key only if the
// configuration declares that the program can load such keys.
func TestTPMKeyRequiresLoadsTSS2(t *testing.T) {
	withTenantKeys := func(lines string) string {
		return strings.Replace(baseConfig, `name    = "tenant"`, "name = \"tenant\"\n"+lines, 1)
	}
	c, err := loadText(t, withTenantKeys("key = \"tpm\"\nloads_tss2 = true"))
	if err != nil {
		t.Fatal(err)
	}
	if tenant := &c.Certificates[1]; tenant.Key != "tpm" || tenant.TPMKeyUnsupportedReason() != "" {
		t.Errorf("key %q, %s", tenant.Key, tenant.TPMKeyUnsupportedReason())
	}
	if reason := c.Certificates[0].TPMKeyUnsupportedReason(); !strings.Contains(reason, "1.3 or newer") {
		t.Errorf("verifier: %q", reason)
	}
	for _, lines := range []string{`key = "auto"`, `key = "sealed"`, `key = "file"`, `loads_tss2 = true`} {
		if _, err := loadText(t, withTenantKeys(lines)); err != nil {
			t.Errorf("%s: %v", lines, err)
		}
	}
	for profile, want := range map[string]string{"keylime-agent": "Rust agent", "keylime-push-agent": "no key", "general": "loads_tss2 is not set"} {
		if reason := (&Certificate{Profile: profile}).TPMKeyUnsupportedReason(); !strings.Contains(reason, want) {
			t.Errorf("%s: %q", profile, reason)
		}
	}
}
