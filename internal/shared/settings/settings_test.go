// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"errors"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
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

func apply(t *testing.T, text, file string, o Options) string {
	t.Helper()
	return must.Get(Apply(text, must.Get(Parse(file))(t), o))(t)
}

func TestAnySequenceOfEditsConverges(t *testing.T) {
	keys := strings.Fields(`alarm.command metrics.listen metrics.textfile certificate.nginx.key certificate.nginx.files.owner certificate.nginx.service.probe
certificate.postgresql.service.unit secret."app.env".owner secret."app.env".service.unit profile.shop.key profile.shop.service.unit`)
	values := []string{`"a"`, `"x\n[seal]\n"`, `["b", "# from fleet.toml (00000000)"]`, "7"}
	random := rand.New(rand.NewPCG(1, 2))
	text := hostFile
	for range 200 {
		file := ""
		for _, i := range random.Perm(len(keys))[:random.IntN(len(keys))] {
			file += keys[i] + " = " + values[random.IntN(len(values))] + "\n"
		}
		o := []Options{{}, pruneAll}[random.IntN(2)]
		text = apply(t, text, file, o)
		if again := apply(t, text, file, o); again != text {
			t.Fatalf("a second run changes\n%s\nto\n%s", text, again)
		}
		if got, want := Inspect(apply(t, text, file, pruneAll)), Inspect(apply(t, hostFile, file, o)); !reflect.DeepEqual(got, want) {
			t.Fatalf("got %v, but a new host has %v", got, want)
		}
		if got := apply(t, text, "", pruneAll); got != hostFile {
			t.Fatalf("pruning everything leaves\n%s", got)
		}
	}
}

func TestHandEditsAreNeverOverwrittenSilently(t *testing.T) {
	edited := strings.Replace(apply(t, hostFile, `metrics.listen = "file"`, Options{}), `"file"`, `"hand"`, 1)
	if got := Inspect(edited).Edited; !slices.Equal(got, []string{"metrics.listen"}) {
		t.Errorf("edited: %q", got)
	}
	for _, file := range []string{`metrics.listen = "file"`, "", "metrics.listen = 'hand'\ncertificate.nginx.files.key = 'other.key'"} {
		if _, err := Apply(edited, must.Get(Parse(file))(t), pruneAll); !errors.Is(err, ErrConflict) {
			t.Errorf("%s: %v", file, err)
		}
	}
	for file, o := range map[string]Options{`metrics.listen = "hand"`: {}, `metrics.listen = "file"`: {Force: true}} {
		if state := Inspect(apply(t, edited, file, o)); len(state.Edited) > 0 || state.Listed.String() != file+"\n" {
			t.Errorf("%s: %v", file, state)
		}
	}
}

func TestRemovedCertificateLeavesHandEditsAsComments(t *testing.T) {
	got := must.Get(RemoveCertificate(apply(t, hostFile, "certificate.nginx.key = 'file'", Options{}), "nginx"))(t)
	want := "# My notes.\n# removed with its service: certificate.nginx.files.key = \"my.key\"\n" + hostFile[strings.Index(hostFile, "\n# The database"):]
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

func TestStoredFormatIsStable(t *testing.T) {
	const line = `command = ["/bin/page", "a\"b"] # from fleet.toml (96acb361)`
	if got := apply(t, "", `alarm.command = ['/bin/page','a"b']`, Options{}); !strings.Contains(got, line) {
		t.Errorf("got %s", got)
	}
}

func FuzzApply(f *testing.F) {
	f.Add(hostFile, "certificate.nginx.service.unit = 'a'\n[profile.shop]\nadd = 'a'")
	f.Add("alarm = {command = ['a']}\r\n[ 'seal' ]", "alarm.command = ['a']\nseal.pcrs = [7]")
	f.Fuzz(func(t *testing.T, text, file string) {
		wanted, err := Parse(file)
		if err == nil {
			text, err = Apply(text, wanted, pruneAll)
		}
		if err != nil {
			return
		}
		if again, err := Apply(text, wanted, pruneAll); err != nil || again != text {
			t.Errorf("%q becomes %q: %v", text, again, err)
		}
	})
}
