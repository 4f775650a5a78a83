// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
)

// The fingerprint is stored on hosts, and depends on the order and types of the fields of config.Secret.
func TestFingerprintIsStable(t *testing.T) {
	c := &config.Config{Secrets: []config.Secret{{
		Name: "db", Owner: "web", KeyMode: "0640",
		Service: config.SecretService{Unit: "web.service", Action: "reload", Reload: []string{"/bin/true"}},
	}}}
	const want = "9582f2291ccc3ffe42ea1700b5fe18a1175283cd6e1e5f382895174414bf662f"
	if got := fingerprint(c); got != want {
		t.Errorf("fingerprint = %s, want %s", got, want)
	}
}

func TestLoadCopyRejectsInvalidFiles(t *testing.T) {
	path := filepath.Join(t.TempDir(), "wifi")
	for content, wantErr := range map[string]string{
		"":                                     "damaged",
		"null":                                 "damaged",
		`{"version": 1, "key": {"pcrs": [7]}}`: "damaged",
		`{"version": 2, "key": "other"}`:       "a later version",
		strings.Repeat(" ", maxCopySize+1):     "too large",
	} {
		must.OK(t, os.WriteFile(path, []byte(content), 0o600))
		if _, err := loadCopy(path); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("%.40q: %v", content, err)
		}
	}
}
