// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/tomledit"
)

const hostFile = `# My notes.
[[certificate]]
name = "nginx"
profile = "nginx"

[certificate.files]
key = "my.key" # mine

# The database.
[[certificate]]
name = "db"
profile = "postgresql"
service.reload = [
  "/bin/sh", "-c", """
[alarm]
""",
]

[[secret]]
name = "app.env"
`

var pruneAll = Options{Prune: func(Key) bool { return true }}

// A testHost is an agent.toml with its record.
type testHost struct {
	text    string
	applied Record
}

func (h testHost) apply(t *testing.T, file string, o Options) testHost {
	t.Helper()
	d := must.Get(tomledit.Parse(h.text))(t)
	diff := Compare(h.applied, must.Get(Parse(file))(t), Read(d), o)
	must.OK(t, Write(d, diff.Set, diff.Remove))
	return testHost{d.String(), must.Get(ParseRecord([]byte(diff.Record.String())))(t)}
}

func (h testHost) values(t *testing.T) Set {
	t.Helper()
	return Read(must.Get(tomledit.Parse(h.text))(t))
}

func TestAnySequenceOfEditsConverges(t *testing.T) {
	keys := strings.Fields(`alarm.command metrics.listen metrics.textfile certificate.nginx.key certificate.nginx.files.owner certificate.nginx.service.probe
certificate.postgresql.service.unit secret."app.env".owner secret."app.env".service.unit profile.shop.key profile.shop.service.unit`)
	values := []string{`"a"`, `"x\n[seal]\n"`, `["b", "# from fleet.toml (00000000)"]`, "7"}
	random := rand.New(rand.NewPCG(1, 2))
	fresh := testHost{text: hostFile}
	h := fresh
	for range 200 {
		file := ""
		for _, i := range random.Perm(len(keys))[:random.IntN(len(keys))] {
			file += keys[i] + " = " + values[random.IntN(len(values))] + "\n"
		}
		o := []Options{{}, pruneAll}[random.IntN(2)]
		h = h.apply(t, file, o)
		if again := h.apply(t, file, o); !reflect.DeepEqual(again, h) {
			t.Fatalf("a second run changes\n%s\nto\n%s", h.text, again.text)
		}
		if got, want := h.apply(t, file, pruneAll).values(t), fresh.apply(t, file, o).values(t); !reflect.DeepEqual(got, want) {
			t.Fatalf("got %v, but a new host has %v", got, want)
		}
		if got := h.apply(t, "", pruneAll).text; got != hostFile {
			t.Fatalf("pruning everything leaves\n%s", got)
		}
	}
}

// Each row also goes through a report, because the plan must predict what the host does.
func TestCompare(t *testing.T) {
	k := Key{Table: "metrics", Field: "listen"}
	setOf := func(value string) Set {
		if value == "" {
			return Set{}
		}
		return Set{k: value}
	}
	describe := func(d Diff) (outcome string) {
		for name, count := range map[string]int{"set": len(d.Set), "remove": len(d.Remove), "keep": len(d.Unpruned), "release": len(d.Released), "conflict": len(d.Conflicts)} {
			outcome += strings.Repeat(name, count)
		}
		return outcome
	}
	pruneAndForce := Options{Prune: pruneAll.Prune, Force: true}
	for _, tc := range []struct {
		applied, wanted, current string
		options                  Options
		want                     string
	}{
		{"", "1", "", Options{}, "set"},
		{"1", "1", "1", pruneAndForce, ""},
		{"1", "2", "1", Options{}, "set"},
		{"1", "1", "", Options{}, "set"},
		{"1 2", "1", "2", Options{}, "set"},
		{"1", "2", "2", Options{}, ""},
		{"1", "1", "2", pruneAll, "conflict"},
		{"", "1", "2", pruneAll, "conflict"},
		{"1", "1", "2", Options{Force: true}, "set"},
		{"1", "", "1", Options{Force: true}, "keep"},
		{"1", "", "1", pruneAll, "remove"},
		{"1", "", "2", pruneAll, "release"},
		{"1", "", "2", Options{Force: true}, "release"},
		{"1", "", "2", pruneAndForce, "remove"},
		{"1", "", "", pruneAll, ""},
		{"", "", "1", pruneAndForce, ""},
	} {
		applied := Record{}
		for value := range strings.FieldsSeq(tc.applied) {
			applied = applied.Merge(Record{k: {Values: []string{value}}})
		}
		if got := describe(Compare(applied, setOf(tc.wanted), setOf(tc.current), tc.options)); got != tc.want {
			t.Errorf("%+v: the host decides %q", tc, got)
		}
		r := new(report.Report)
		AddToReport(r, applied, setOf(tc.current))
		if len(r.Settings) > 0 && (r.Settings[0].Checksum != "") != strings.Contains(tc.applied, tc.current) {
			t.Errorf("%+v: only applied values must have a checksum: %+v", tc, r.Settings)
		}
		applied, current := FromReport(r, setOf(tc.wanted))
		if got := describe(Compare(applied, setOf(tc.wanted), current, tc.options)); got != tc.want {
			t.Errorf("%+v: the plan says %q", tc, got)
		}
	}
}

func TestRemovedCertificateLeavesHandEditsAsComments(t *testing.T) {
	h := testHost{text: hostFile}.apply(t, "certificate.nginx.key = 'file'", Options{})
	d := must.Get(tomledit.Parse(h.text))(t)
	RemoveElement(h.applied, Certificate, d.Elements(Certificate)[0])
	got := d.String()
	want := "# My notes.\n# removed with its certificate: certificate.nginx.files.key = \"my.key\"\n# mine\n" + hostFile[strings.Index(hostFile, "\n# The database"):]
	if got != want {
		t.Errorf("got\n%s", got)
	}
}

func TestSettingsCannotChangeTrustOrNames(t *testing.T) {
	for key := range strings.FieldsSeq(`openbao.ca_file pki.anchor certificate.nginx.anchor certificate.nginx.Anchor certificate.nginx.dns secret.app.name alarm certificate."".key`) {
		if _, err := Parse(key + " = 'x'"); err == nil {
			t.Errorf("%s is accepted", key)
		}
	}
}

func TestReleasedMarksBecomeRecord(t *testing.T) {
	d := must.Get(tomledit.Parse(`alarm.command = ['/bin/page', 'a"b'] # from fleet.toml (96acb361) don't edit
metrics.listen = "edited" # no longer in fleet.toml (96acb361)
metrics.textfile = "# from fleet.toml (96acb361)"
`))(t)
	const record = `{"version": 1, "settings": {"alarm.command": {"values": ["[\"/bin/page\", \"a\\\"b\"]"]}, "metrics.listen": {"unlisted": true}}}`
	if got, want := TakeMarks(d), must.Get(ParseRecord([]byte(record)))(t); !reflect.DeepEqual(got, want) {
		t.Errorf("got %s, want %s", got, want)
	}
	if text := d.String(); strings.Count(text, "fleet.toml") != 1 || !strings.Contains(text, "] # don't edit\n") {
		t.Errorf("got\n%s", text)
	}
}

func TestUnknownRecordIsRefused(t *testing.T) {
	for _, text := range []string{"", `{"version": 2}`, `{"version": 1, "settings": {"pki.anchor": {}}}`} {
		if _, err := ParseRecord([]byte(text)); err == nil {
			t.Errorf("%s is accepted", text)
		}
	}
}

func FuzzApply(f *testing.F) {
	f.Add(hostFile, "certificate.nginx.service.unit = 'a'\n[profile.shop]\nadd = 'a'")
	f.Add("alarm = {command = ['a']}\r\n[ 'seal' ]", "alarm.command = ['a']\nseal.pcrs = [7]")
	f.Fuzz(func(t *testing.T, text, file string) {
		wanted, err := Parse(file)
		d, parseErr := tomledit.Parse(text)
		if err != nil || parseErr != nil {
			return
		}
		TakeMarks(d)
		if Write(d, wanted, nil) != nil {
			return
		}
		if again, err := tomledit.Parse(d.String()); err == nil && (Write(again, wanted, nil) != nil || again.String() != d.String()) {
			t.Errorf("%q becomes %q", d, again)
		}
	})
}
