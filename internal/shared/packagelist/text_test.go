// SPDX-License-Identifier: Apache-2.0

package packagelist

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

const exampleText = `omen-package-list 1
[time]
2027-01-08T17:00:00.5Z
[ready]
[partial]
[installed]
bash amd64 5.2.37-2+b5
libstdc++6 i386 1:14.2.0~rc1-19
[config-files]
ntp all 4.2
[incoming]
curl amd64 8.14.1-2 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
[diversions]
"/usr/bin/a b" "/usr/bin/a b.real"
"/usr/bin/pg_config" "/usr/bin/pg_config.libpq-dev" postgresql-common
[strays]
"/etc/cron.weekly/x"
"/opt/\u00e9\n\xff"
[more-strays]
`

func exampleList() *List {
	return &List{
		Time: time.Date(2027, 1, 8, 17, 0, 0, 5e8, time.UTC), Ready: true, Partial: true,
		Installed:   []Package{{"bash", "amd64", "5.2.37-2+b5"}, {"libstdc++6", "i386", "1:14.2.0~rc1-19"}},
		ConfigFiles: []Package{{"ntp", "all", "4.2"}},
		Incoming:    []File{{Package{"curl", "amd64", "8.14.1-2"}, strings.Repeat("a", 64)}},
		Diversions:  []Diversion{{"/usr/bin/a b", "/usr/bin/a b.real", ""}, {"/usr/bin/pg_config", "/usr/bin/pg_config.libpq-dev", "postgresql-common"}},
		Strays:      []string{"/etc/cron.weekly/x", "/opt/é\n\xff"},
		MoreStrays:  true,
	}
}

func TestParseReturnsEveryField(t *testing.T) {
	got, err := Parse(exampleText)
	must.OK(t, err)
	if want := exampleList(); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestKernelIsOneValidRelease(t *testing.T) {
	for release, isValid := range map[string]bool{"6.12.57+deb13-cloud-amd64": true, "../6.1": false, "6.1 x": false, "6.1\n6.2": false} {
		list, err := Parse(List{Kernel: release}.String())
		if (err == nil) != isValid || (isValid && list.Kernel != release) {
			t.Errorf("%q: got %+v, %v", release, list, err)
		}
	}
}

func TestTextIgnoresOrderAndDuplicates(t *testing.T) {
	list := exampleList()
	slices.Reverse(list.Installed)
	list.Strays = append(list.Strays, list.Strays[0])
	list.Time = list.Time.In(time.FixedZone("", 3600))
	if got := list.String(); got != exampleText {
		t.Errorf("got:\n%s", got)
	}
}

func TestParseRejectsInvalidText(t *testing.T) {
	for name, c := range map[string]struct{ from, to, want string }{
		"later version":         {"list 1", "list 2", "does not start with"},
		"name like an option":   {"bash", "-bash", "line 7 "},
		"slash in a name":       {"bash", "bash/../x", "line 7 "},
		"slash in a version":    {"+b5", "/b5", "line 7 "},
		"dots as architecture":  {"bash amd64", "bash ..", "line 7 "},
		"long name":             {"bash", strings.Repeat("b", maxWordLength+1), "line 7 "},
		"fourth field":          {"+b5", "+b5 x", "line 7 "},
		"short digest":          {"aaaa\n", "\n", "line 12 "},
		"relative path":         {`"/etc/cron`, `"etc/cron`, "line 17 "},
		"path with dots":        {"/etc/cron", "/etc/../cron", "line 17 "},
		"null byte in a path":   {"/etc/cron", `/etc/\x00`, "line 17 "},
		"long path":             {"/etc/cron", "/" + strings.Repeat("e", MaxPathLength), "line 17 "},
		"unquoted path":         {`"/etc/cron.weekly/x"`, "/etc/cron.weekly/x", "line 17 "},
		"invalid diverter":      {"postgresql-common", "Postgres", "line 15 "},
		"unknown section":       {"[config-files]", "[digests]", "line 10 "},
		"unknown empty section": {"[ready]", "[other]", "canonical"},
		"wrong order":           {"bash", "zsh", "canonical"},
		"text after a path":     {`weekly/x"`, `weekly/x" y`, "canonical"},
		"no final newline":      {"[more-strays]\n", "[more-strays]", "canonical"},
	} {
		_, err := Parse(strings.Replace(exampleText, c.from, c.to, 1))
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}

func TestParseEnforcesLimits(t *testing.T) {
	withPackages := func(count int, version string) (list List) {
		for i := range count {
			list.Installed = append(list.Installed, Package{fmt.Sprint("p", i), "all", version})
		}
		return list
	}
	withStrays := func(count int) (list List) {
		for i := range count {
			list.Strays = append(list.Strays, fmt.Sprint("/opt/", i))
		}
		return list
	}
	withBuilds := func(count int) (list List) {
		for i := range count {
			list.Incoming = append(list.Incoming, File{Package{"linux", "all", "1"}, fmt.Sprintf("%064x", i)})
		}
		return list
	}
	for name, c := range map[string]struct {
		list List
		want string
	}{
		"most builds":     {withBuilds(maxBuilds), "<nil>"},
		"too many builds": {withBuilds(maxBuilds + 1), "more than 4 files of one version"},
		"most lines":      {withPackages(MaxLines-2, "1"), "<nil>"},
		"too many lines":  {withPackages(MaxLines-1, "1"), "more than 5000 lines"},
		"too many bytes":  {withPackages(MaxLines/2, strings.Repeat("1", 100)), "longer than 262144 bytes"},
		"most strays":     {withStrays(MaxStrays), "<nil>"},
		"too many strays": {withStrays(MaxStrays + 1), "more than 200 stray paths"},
	} {
		if _, err := Parse(c.list.String()); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}

// An accepted list is printable ASCII, and names only packages that are safe in a path or an argument.
func FuzzParse(f *testing.F) {
	f.Add(exampleText)
	f.Add(List{}.String())
	f.Add(List{Installed: []Package{{"to.+", "all", "1"}}}.String())
	f.Fuzz(func(t *testing.T, text string) {
		list, err := Parse(text)
		if err != nil {
			return
		}
		if strings.ContainsFunc(text, func(r rune) bool { return r != '\n' && (r < ' ' || r > '~') }) {
			t.Errorf("accepted %q", text)
		}
		packages := slices.Concat(list.Installed, list.ConfigFiles)
		for _, file := range list.Incoming {
			packages = append(packages, file.Package)
		}
		for _, p := range packages {
			for _, field := range []string{p.Name, p.Architecture, p.Version} {
				if field == "" || strings.ContainsAny(field, "/ \n") || strings.ContainsAny(field[:1], "-.") {
					t.Errorf("accepted %q", p)
				}
			}
		}
	})
}
