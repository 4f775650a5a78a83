// SPDX-License-Identifier: Apache-2.0

package program

import (
	"fmt"
	"strings"
	"testing"
)

func TestSplitArgs(t *testing.T) {
	for line, want := range map[string]string{
		"haproxy trust nginx trust":               "[nginx haproxy] [trust]",
		"secret:restic no-secret:wifi quarantine": "[] [secret:restic no-secret:wifi quarantine]",
		"no-trust no-quarantine":                  "[] [no-trust no-quarantine]",
		"trust trust-any-name":                    "trust-any-name contradicts trust",
		"secret:a no-secret:a":                    "no-secret:a contradicts secret:a",
		"secret:":                                 `"" cannot be the name of a secret`,
		"secret:../a":                             `"../a" cannot be the name of a secret`,
		"secret:a*":                               `"a*" cannot be the name of a secret`,
		"ngnix trust":                             `unknown program "ngnix"`,
	} {
		programs, extras, err := SplitArgs(strings.Fields(line))
		got := fmt.Sprint(programs, FormatExtras(extras))
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("%s: %s", line, got)
		}
	}
}
