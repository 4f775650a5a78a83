// SPDX-License-Identifier: Apache-2.0

package join

import (
	"slices"
	"strings"
	"testing"
)

// TestParseCommand covers the URLs that "omen join-command" prints, and invalid variations of them.
func TestParseCommand(t *testing.T) {
	const digest = "1b1d66dd576fb066f05f1b1d66dd576fb066f05f1b1d66dd576fb066f05f1b1d"
	for rawURL, want := range map[string][2]string{ // address and mount; empty if invalid
		"https://bao.test:8200":                             {"https://bao.test:8200", "auth/tpm"},
		"https://bao.test:8200/":                            {"https://bao.test:8200", "auth/tpm"},
		"https://10.0.0.1:8200/v1/auth/host-tpm":            {"https://10.0.0.1:8200", "auth/host-tpm"},
		"https://[fd00::1]:8200/v1/team/a%20b/auth/tpm/":    {"https://[fd00::1]:8200", "team/a b/auth/tpm"},
		"http://bao.test:8200":                              {},
		"bao.test:8200":                                     {},
		"https://":                                          {},
		"https://bao.test:8200/ui":                          {},
		"https://bao.test:8200/v1/":                         {},
		"https://bao.test:8200?x":                           {},
		"https://bao.test:8200#x":                           {},
		"https://user:secret@bao.test:8200":                 {},
		"https://bao.test:8200/v1/../sys/auth/tpm":          {},
		"https://bao.test:8200/v1/auth/tpm\nX-Header: evil": {},
	} {
		command, err := ParseCommand(rawURL, strings.ToUpper(digest), []string{"tenant", "nginx", "tenant"})
		if wantErr := want[0] == ""; wantErr != (err != nil) {
			t.Errorf("%q: %+v, %v", rawURL, command, err)
			continue
		}
		if err == nil && (command.Address != want[0] || command.Mount != want[1] || command.Digest != digest || !slices.Equal(command.Programs, []string{"nginx", "tenant"})) {
			t.Errorf("%q: %+v", rawURL, command)
		}
		if err != nil && strings.Contains(err.Error(), "secret") {
			t.Errorf("the error reveals the password: %v", err)
		}
	}
}
