// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// repeated returns count copies of format, each with its own number.
func repeated(format string, count int) string {
	var text strings.Builder
	for i := range count {
		fmt.Fprintf(&text, format, i)
	}
	return text.String()
}

func TestParseStopsAtItsLimits(t *testing.T) {
	const gaveUp, inherits = "too many errors", "inherit more than 32 MiB"
	hosts := repeated("[host.h%d]\n", 700)
	longCommand := "['/bin/true', '''" + strings.Repeat("x", 50_000) + "''']\n"
	for name, tc := range map[string]struct{ text, want string }{
		"hosts":              {repeated("[host.h%d]\n", maxHosts+1), "more than 50000 hosts"},
		"keys of a host":     {"[host.a]\n" + repeated("k%d = 1\n", maxKeysInTable+1), "f:3: a table has more than 1000 keys"},
		"inherited defaults": {"defaults.secret.unused.service.reload = " + longCommand + hosts, inherits},
		"inherited group":    {"group.g.secret.unused.service.reload = " + longCommand + strings.ReplaceAll(hosts, "]", "]\ngroup = 'g'"), inherits},
		"inherited profile":  {"defaults.shop = '{host}.test'\nprofile.shop.service.reload = " + longCommand + hosts, inherits},
		"unknown keys":       {repeated("k%d = 1\n", 2*maxErrors), gaveUp},
		"invalid groups":     {repeated("group.g%d.ttl = 1\n", 2*maxErrors), gaveUp},
		"invalid profiles":   {repeated("[profile.shop%d]\n", 2*maxErrors), gaveUp},
		"invalid hosts":      {repeated("host.h%d.ttl = 1\n", 2*maxErrors), gaveUp},
		"invalid settings":   {repeated("host.a.alarm.a.b.k%d = 1\n", 2*maxErrors), gaveUp},
		"invalid names":      {"shared = [" + repeated("'_%d',\n", 2*maxErrors) + "]", gaveUp},
		"one name for all":   {repeated("host.h%d.nginx = 'a.test'\n", 2*maxErrors), gaveUp},
		"wildcards":          {"shared = ['*.a.test']\n" + repeated("host.h%[1]d.nginx = ['h%[1]d.a.test', '*.a.test']\n", 2*maxErrors), gaveUp},
	} {
		_, err := Parse("f", []byte(serverLine+tc.text))
		invalid, ok := errors.AsType[*Error](err)
		if !ok || !strings.Contains(err.Error(), tc.want) || len(invalid.Errors) > maxErrors+10 {
			t.Errorf("%s: got %.300v", name, err)
		}
	}
}

func TestSharedNamesNeedNoOrder(t *testing.T) {
	f := must.Get(Parse("f", []byte(serverLine+"shared = ['c.test', 'b.test', 'a.test']\n")))(t)
	if !f.IsShared("a.test") || !f.IsShared("c.test") || f.IsShared("d.test") {
		t.Errorf("got %v", f.Shared)
	}
}

func TestTenThousandOrdinaryHostsFitTheLimits(t *testing.T) {
	const defaults = "[defaults]\nalarm.command = ['/usr/local/bin/alert', '--channel', 'operations']\nsecrets = ['app', 'database']\n"
	const host = "[host.h%[1]d]\nssh = 'h%[1]d.example.test'\nnginx = ['h%[1]d.example.test', 'www%[1]d.example.test']\npostfix = 'mail%[1]d.example.test'\n"
	if f := must.Get(Parse("f", []byte(serverLine+defaults+repeated(host, 10_000))))(t); len(f.Hosts) != 10_000 {
		t.Errorf("got %d hosts", len(f.Hosts))
	}
}
