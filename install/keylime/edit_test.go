// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"encoding/json"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

const handMade = `# Backup created: /etc/keylime/verifier.conf.backup-20260210
[verifier]
# the port
port = 8881
enable_agent_mtls = False            # Changed from: True
tls_dir: generate
  # inside
server_key = default
   and more

; behind
server_cert = default

[revocations]
tls_dir = other
`

// in returns the drop-in of some profiles in a mode.
func in(mode Mode, profiles ...string) DropIn {
	all := uses(profiles...)
	for at := range all {
		all[at].Mode = mode
	}
	return DropIns(all)[0]
}

// tree is every file and folder below ConfigDir with mode and content.
func tree(t *testing.T, root string) map[string]string {
	t.Helper()
	found := map[string]string{}
	base := filepath.Join(root, ConfigDir)
	err := filepath.WalkDir(base, func(path string, entry os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		name := strings.TrimPrefix(path, base)
		found[name] = info.Mode().String()
		if entry.Type().IsRegular() {
			text, err := os.ReadFile(path)
			found[name] += "\n" + string(text)
			return err
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return found
}

func same(t *testing.T, root string, want map[string]string, what string) {
	t.Helper()
	if diff := cmp.Diff(want, tree(t, root)); diff != "" {
		t.Errorf("%s: (-want +got)\n%s", what, diff)
	}
}

// earlier is a host as versions until 0.2 left it with mode "edit", and as it was before.
type earlier struct {
	Profile        string
	Before, Edited map[string]struct {
		Mode os.FileMode
		Text string
	}
}

func editedHosts(t *testing.T) (hosts map[string]earlier) {
	t.Helper()
	text, err := os.ReadFile("testdata/edited.json")
	must.OK(t, err)
	must.OK(t, json.Unmarshal(text, &hosts))
	return hosts
}

// lay makes the host, and returns what was in ConfigDir before it was edited.
func (e earlier) lay(t *testing.T) (root string, dir *safefs.Dir, before map[string]string) {
	t.Helper()
	root, dir = config(t)
	for name, f := range e.Edited {
		must.OK(t, os.MkdirAll(filepath.Dir(filepath.Join(root, name)), 0o755))
		must.OK(t, os.WriteFile(filepath.Join(root, name), []byte(f.Text), f.Mode))
		must.OK(t, os.Chmod(filepath.Join(root, name), f.Mode))
	}
	before = tree(t, root)
	for name := range e.Edited {
		delete(before, strings.TrimPrefix("/"+name, ConfigDir))
	}
	for name, f := range e.Before {
		if inside, is := strings.CutPrefix("/"+name, ConfigDir); is {
			before[inside] = f.Mode.String() + "\n" + f.Text
		}
	}
	return root, dir, before
}

// TestEditedMainFileComesBack by the next installation, whatever the mode, and by leaving.
func TestEditedMainFileComesBack(t *testing.T) {
	for name, host := range editedHosts(t) {
		for _, mode := range modes {
			root, dir, before := host.lay(t)
			edited, what := tree(t, root), name+", "+string(mode)
			profile, _ := Find(host.Profile)
			last, err := Leave(dir, profile)
			must.OK(t, err)
			must.OK(t, last.Apply(dir))
			same(t, root, before, what+": left at once")
			must.OK(t, last.Undo(dir))
			same(t, root, edited, what+": not left")

			drop := in(mode, host.Profile)
			first, err := drop.Prepare(root, dir, day)
			must.OK(t, err)
			reread(t, &first)
			for stop := range first.Places { // as a crash would
				must.OK(t, Written{Places: first.Places[:stop+1]}.Apply(dir))
				must.OK(t, first.Undo(dir))
				same(t, root, edited, what+": undone in the middle")
			}
			must.OK(t, first.Apply(dir))
			now := tree(t, root)
			maps.DeleteFunc(now, func(name, _ string) bool {
				return strings.HasSuffix(name, DropInFile) || strings.HasSuffix(name, ".conf.omen") || before[name] == "" && strings.HasSuffix(name, ".conf.d")
			})
			if diff := cmp.Diff(before, now); diff != "" || !first.Changed {
				t.Errorf("%s, installed: (-before +now)\n%s", what, diff)
			}
			again, err := write(root, dir, drop)
			must.OK(t, err)
			if again.Changed || len(again.Places) > 0 {
				t.Errorf("%s, the second time: %+v", what, again)
			}
			last, err = Leave(dir, profile)
			must.OK(t, err)
			must.OK(t, last.Apply(dir))
			same(t, root, before, what+": left")
		}
	}
}

// reread sends what is to be undone through its written form.
func reread(t *testing.T, w *Written) {
	t.Helper()
	text, err := json.Marshal(w)
	must.OK(t, err)
	*w = Written{}
	must.OK(t, json.Unmarshal(text, w))
}

// TestOthersChangesStay: what people changed after us stays when we go.
func TestOthersChangesStay(t *testing.T) {
	for name, line := range map[string]string{"by hand": "port = 8881", "agent": "uuid = \"x\""} {
		host := editedHosts(t)[name]
		profile, _ := Find(host.Profile)
		file := profile.Component + ".conf"
		root, dir, before := host.lay(t)
		path := filepath.Join(root, ConfigDir, file)
		text, err := os.ReadFile(path)
		must.OK(t, err)
		must.OK(t, os.WriteFile(path, []byte(strings.Replace(string(text), line, "theirs = 1", 1)), 0o644))
		backup := tree(t, root)["/"+file+".backup-20260210"]
		_, err = write(root, dir, in(InDropIn, host.Profile))
		must.OK(t, err)
		last, err := Leave(dir, profile)
		must.OK(t, err)
		must.OK(t, last.Apply(dir))
		before["/"+file] = strings.Replace(before["/"+file], line, "theirs = 1", 1)
		before["/"+file+".backup-20260210"] = backup
		same(t, root, before, name)
	}
}

// TestBackupIsGone: renewals go on, and whoever leaves is told.
func TestBackupIsGone(t *testing.T) {
	for _, mode := range modes {
		root, dir, _ := editedHosts(t)["by hand"].lay(t)
		must.OK(t, os.Remove(filepath.Join(root, ConfigDir, "verifier.conf.backup-20260210")))
		edited := tree(t, root)["/verifier.conf"]
		if w, err := write(root, dir, in(mode, Verifier)); err != nil || !w.Changed || tree(t, root)["/verifier.conf"] != edited {
			t.Errorf("%s: %+v, %v", mode, w, err)
		}
		profile, _ := Find(Verifier)
		if _, err := Leave(dir, profile); !errors.Is(err, ErrNoWayBack) || !strings.Contains(errhint.Of(err), "server_cert") {
			t.Errorf("left: %v", err)
		}
	}
}

// TestRecordOfSomebodyElse: the folder belongs to Keylime's user, who could write
// any record.
func TestRecordOfSomebodyElse(t *testing.T) {
	for _, text := range []string{"{", `{"edit":{"backup":"../passwd"}}`, `{"edit":{"backup":"registrar.conf"}}`, `{"edit":{"backup":"verifier.conf.backup-/../../shadow"}}`, strings.Repeat(" ", maxRecord+1)} {
		root, dir := config(t)
		writeConfig(t, root, "verifier.conf", handMade)
		writeConfig(t, root, ".verifier.conf.omen", text)
		before := tree(t, root)
		if _, err := write(root, dir, in(InMain, Verifier)); err == nil || errhint.Of(err) == "" {
			t.Errorf("%.20q: %v", text, err)
		}
		same(t, root, before, text[:1])
	}
}

func TestModes(t *testing.T) {
	some := uses(Verifier, VerifierClient, Registrar)
	some[0].Mode, some[2].Mode = InMain, InDropIn
	if err := CheckModes(some); err != nil {
		t.Errorf("each mode that there is: %v", err)
	}
	some[2].Mode = "append"
	if err := CheckModes(some); err == nil || errhint.Of(err) == "" {
		t.Errorf("append: %v", err)
	}
}

func TestLinesKeepTheirEnds(t *testing.T) {
	for text, want := range map[string][]string{
		"":                  nil,
		"a":                 {"a"},
		"a\n":               {"a\n"},
		"a\r\nb\rc\n\n\rd":  {"a\r\n", "b\r", "c\n", "\n", "\r", "d"},
		"\r\r\n\n\r":        {"\r", "\r\n", "\n", "\r"},
		"é = ü\u2028x\r\ny": {"é = ü\u2028x\r\n", "y"},
	} {
		if got := splitLines(text); !slices.Equal(got, want) {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
