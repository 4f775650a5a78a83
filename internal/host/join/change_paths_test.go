// SPDX-License-Identifier: Apache-2.0

package join

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// changeFiles returns the change between two [certificate.files] tables of the installed certificate "shop".
func changeFiles(t *testing.T, before, after, flags string) *change {
	t.Helper()
	const table = shopSettings + "[certificate.shop.files]\n"
	has := facts{resolve: config.ParseElsewhere, use: map[string]error{"shop": nil}}
	first := must.Get(computeChange(newRequest(t, "shop", table+before, ""), has))(t)
	has.text = first.configText
	has.record = first.settings.Record
	has.installed = first.renew
	return must.Get(computeChange(newRequest(t, "shop", table+after, flags), has))(t)
}

func TestChangeNamesDeletedFiles(t *testing.T) {
	for name, tc := range map[string]struct{ before, after, flags, deleted, edit string }{
		"renamed":         {"key = 'a.key'", "key = 'b.key'", "", "/etc/shop/a.key", "replace a.key with b.key"},
		"default stays":   {"leaf = 'a.crt'", "key = 'b.key'", "", "", ""},
		"back to default": {"key = 'a.key'", "leaf = 'a.crt'", "prune", "/etc/shop/a.key", "replace a.key with shop.key"},
		"no replacement":  {"leaf = 'a.crt'", "key = 'a.key'", "prune", "/etc/shop/a.crt", "stop using a.crt"},
		"other format":    {"leaf = 'a.crt'", "certificate = 'a.crt'", "prune", "", ""},
		"moved and renamed": {"key = 'a.key'", "key = 'b.key'\ndirectory = '/etc/new'", "prune",
			"the certificate's files in /etc/shop", "replace a.key with b.key and replace /etc/shop with /etc/new"},
	} {
		c := changeFiles(t, tc.before, tc.after, tc.flags)
		if got, want := c.paths["shop"], (pathChange{tc.deleted, tc.edit}); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestFailedServiceIsExplainedByDeletedFile(t *testing.T) {
	c := changeFiles(t, "key = 'a.key'", "key = 'b.key'", "")
	cause := errhint.Errorf("read the log", "failed")
	got := describeChange(nil, c.explainPaths(step.Wrap(step.Reload, "shop", cause)))
	for _, want := range []string{"/etc/shop/a.key", "replace a.key with b.key", "read the log"} {
		if !strings.Contains(got, want) {
			t.Errorf("%q lacks %q", got, want)
		}
	}
	for _, unrelated := range []error{step.Wrap(step.Sign, "shop", cause), step.Wrap(step.Reload, "other", cause)} {
		if hint := errhint.Of(c.explainPaths(unrelated)); hint != "read the log" {
			t.Errorf("%v has the hint %q", unrelated, hint)
		}
	}
}
