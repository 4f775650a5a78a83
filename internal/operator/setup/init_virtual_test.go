// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/plan"
)

func TestVirtualRootsAreStoredOnce(t *testing.T) {
	f := newFixture(t)
	a, b, c := f.root.pem(), f.signer.pem(), f.newCA("Third", nil).pem()
	for name, tc := range map[string]struct {
		stored, given, want string // want is empty if nothing is written
		fails               bool
	}{
		"first file":              {stored: "\n", given: a + a, want: a},
		"extended file":           {stored: a, given: a + b, want: a + b},
		"another file":            {stored: "# first\n" + a + b, given: c, want: a + b + c},
		"same file":               {stored: "# first\n" + a + b, given: b + a},
		"saved on Windows":        {stored: a, given: "\ufeff" + strings.ReplaceAll(a, "\n", "\r\n")},
		"stored duplicates":       {stored: a + "\n" + a + b + "\n" + a + b + c, given: b, want: a + b + c},
		"no flag":                 {stored: a + a},
		"unreadable stored roots": {stored: a + b[:100], given: c, fails: true},
	} {
		i := &initializer{Plan: &plan.Plan{Bao: f.Client.Child()}, opts: InitOptions{VirtualRoots: tc.given}}
		text, effect := i.mergeVirtualRoots(tc.stored)
		if effect == "" {
			text = ""
		}
		if err := i.Bao.Err(); (err != nil) != tc.fails {
			t.Errorf("%s: got the error %v", name, err)
		}
		if !tc.fails && text != tc.want {
			t.Errorf("%s: stores %d certificates", name, strings.Count(text, "BEGIN"))
		}
	}
}
