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
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

const manualConfig = `# Backup created: /etc/keylime/verifier.conf.backup-20260210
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

// dropInFor returns the drop-in for the given mode and profiles, which must belong to one
// component.
func dropInFor(mode Mode, profiles ...string) DropIn {
	uses := testUses(profiles...)
	for i := range uses {
		uses[i].Mode = mode
	}
	return DropIns(uses)[0]
}

// snapshotConfig returns the mode and content of every file and directory below ConfigDir.
func snapshotConfig(t *testing.T, root string) map[string]string {
	t.Helper()
	snapshot := map[string]string{}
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
		snapshot[name] = info.Mode().String()
		if entry.Type().IsRegular() {
			text, err := os.ReadFile(path)
			snapshot[name] += "\n" + string(text)
			return err
		}
		return nil
	})
	must.OK(t, err)
	return snapshot
}

func checkConfig(t *testing.T, root string, want map[string]string, step string) {
	t.Helper()
	if diff := cmp.Diff(want, snapshotConfig(t, root)); diff != "" {
		t.Errorf("%s: (-want +got)\n%s", step, diff)
	}
}

// editedConfigFixture holds a host's files before and after v0.2 or earlier edited them in mode "edit".
type editedConfigFixture struct {
	Profile        string
	Before, Edited map[string]struct {
		Mode os.FileMode
		Text string
	}
}

func loadEditedConfigFixtures(t *testing.T) (hosts map[string]editedConfigFixture) {
	t.Helper()
	text, err := os.ReadFile("testdata/edited.json")
	must.OK(t, err)
	must.OK(t, json.Unmarshal(text, &hosts))
	return hosts
}

// setUp writes the edited files to a new root. before is the snapshot that ConfigDir had before the
// edit.
func (e editedConfigFixture) setUp(t *testing.T) (root string, dir *safefs.Dir, before map[string]string) {
	t.Helper()
	root, dir = newConfigDir(t)
	for name, f := range e.Edited {
		must.OK(t, os.MkdirAll(filepath.Dir(filepath.Join(root, name)), 0o755))
		must.OK(t, os.WriteFile(filepath.Join(root, name), []byte(f.Text), f.Mode))
		must.OK(t, os.Chmod(filepath.Join(root, name), f.Mode))
	}
	before = snapshotConfig(t, root)
	for name := range e.Edited {
		delete(before, strings.TrimPrefix("/"+name, ConfigDir))
	}
	for name, f := range e.Before {
		if relative, ok := strings.CutPrefix("/"+name, ConfigDir); ok {
			before[relative] = f.Mode.String() + "\n" + f.Text
		}
	}
	return root, dir, before
}

// Both the next installation, in any mode, and an uninstallation must restore the main
// configuration file.
func TestEditedMainFileIsRestored(t *testing.T) {
	testenv.Require(t, testenv.Root())
	for name, host := range loadEditedConfigFixtures(t) {
		for _, mode := range modes {
			root, dir, before := host.setUp(t)
			edited := snapshotConfig(t, root)
			label := name + ", " + string(mode)
			profile, _ := Find(host.Profile)
			removal, err := PrepareRemoval(dir, profile)
			must.OK(t, err)
			must.OK(t, removal.Apply(dir))
			checkConfig(t, root, before, label+": removed directly")
			must.OK(t, removal.Undo(dir))
			checkConfig(t, root, edited, label+": removal undone")

			dropIn := dropInFor(mode, host.Profile)
			change, err := dropIn.Prepare(root, dir, testDate)
			must.OK(t, err)
			roundTripJSON(t, &change)
			for stop := range change.Places { // simulate a crash after each step
				must.OK(t, Change{Places: change.Places[:stop+1]}.Apply(dir))
				must.OK(t, change.Undo(dir))
				checkConfig(t, root, edited, label+": partial change undone")
			}
			must.OK(t, change.Apply(dir))
			got := snapshotConfig(t, root)
			maps.DeleteFunc(got, func(name, _ string) bool {
				return strings.HasSuffix(name, DropInFile) || strings.HasSuffix(name, ".conf.omen") || before[name] == "" && strings.HasSuffix(name, ".conf.d")
			})
			if diff := cmp.Diff(before, got); diff != "" || !change.Changed {
				t.Errorf("%s, installed: (-before +now)\n%s", label, diff)
			}
			second, err := prepareAndApply(root, dir, dropIn)
			must.OK(t, err)
			if second.Changed || len(second.Places) > 0 {
				t.Errorf("%s, the second time: %+v", label, second)
			}
			removal, err = PrepareRemoval(dir, profile)
			must.OK(t, err)
			must.OK(t, removal.Apply(dir))
			checkConfig(t, root, before, label+": removed")
		}
	}
}

// roundTripJSON encodes and decodes a change, as happens when it is stored in the install journal.
func roundTripJSON(t *testing.T, change *Change) {
	t.Helper()
	text, err := json.Marshal(change)
	must.OK(t, err)
	*change = Change{}
	must.OK(t, json.Unmarshal(text, change))
}

// Changes that the operator made after omen-agent's edit must survive an uninstallation.
func TestRestoreKeepsLaterOperatorEdits(t *testing.T) {
	testenv.Require(t, testenv.Root())
	for name, line := range map[string]string{"by hand": "port = 8881", "agent": "uuid = \"x\""} {
		host := loadEditedConfigFixtures(t)[name]
		profile, _ := Find(host.Profile)
		file := profile.Component + ".conf"
		root, dir, before := host.setUp(t)
		path := filepath.Join(root, ConfigDir, file)
		text, err := os.ReadFile(path)
		must.OK(t, err)
		must.OK(t, os.WriteFile(path, []byte(strings.Replace(string(text), line, "theirs = 1", 1)), 0o644))
		backup := snapshotConfig(t, root)["/"+file+".backup-20260210"]
		_, err = prepareAndApply(root, dir, dropInFor(InDropIn, host.Profile))
		must.OK(t, err)
		removal, err := PrepareRemoval(dir, profile)
		must.OK(t, err)
		must.OK(t, removal.Apply(dir))
		before["/"+file] = strings.Replace(before["/"+file], line, "theirs = 1", 1)
		before["/"+file+".backup-20260210"] = backup
		checkConfig(t, root, before, name)
	}
}

// Without the backup, renewals continue, but an uninstallation fails with a hint that names the
// edited keys.
func TestMissingBackupBlocksOnlyRemoval(t *testing.T) {
	testenv.Require(t, testenv.Root())
	for _, mode := range modes {
		root, dir, _ := loadEditedConfigFixtures(t)["by hand"].setUp(t)
		must.OK(t, os.Remove(filepath.Join(root, ConfigDir, "verifier.conf.backup-20260210")))
		edited := snapshotConfig(t, root)["/verifier.conf"]
		if w, err := prepareAndApply(root, dir, dropInFor(mode, Verifier)); err != nil || !w.Changed || snapshotConfig(t, root)["/verifier.conf"] != edited {
			t.Errorf("%s: %+v, %v", mode, w, err)
		}
		profile, _ := Find(Verifier)
		if _, err := PrepareRemoval(dir, profile); !errors.Is(err, ErrBackupMissing) || !strings.Contains(errhint.Of(err), "server_cert") {
			t.Errorf("left: %v", err)
		}
	}
}

// Keylime's user owns the directory, and can therefore write an arbitrary record.
func TestTamperedUndoRecordIsRejected(t *testing.T) {
	for _, text := range []string{"{", `{"edit":{"backup":"../passwd"}}`, `{"edit":{"backup":"registrar.conf"}}`, `{"edit":{"backup":"verifier.conf.backup-/../../shadow"}}`, strings.Repeat(" ", maxRecordSize+1)} {
		root, dir := newConfigDir(t)
		writeConfig(t, root, "verifier.conf", manualConfig)
		writeConfig(t, root, ".verifier.conf.omen", text)
		before := snapshotConfig(t, root)
		if _, err := prepareAndApply(root, dir, dropInFor(InMain, Verifier)); err == nil || errhint.Of(err) == "" {
			t.Errorf("%.20q: %v", text, err)
		}
		checkConfig(t, root, before, text[:1])
	}
}

func TestCheckModes(t *testing.T) {
	uses := testUses(Verifier, VerifierClient, Registrar)
	uses[0].Mode, uses[2].Mode = InMain, InDropIn
	if err := CheckModes(uses); err != nil {
		t.Errorf("valid modes: %v", err)
	}
	uses[2].Mode = "append"
	if err := CheckModes(uses); err == nil || errhint.Of(err) == "" {
		t.Errorf("append: %v", err)
	}
}

func TestSplitLinesKeepsLineEndings(t *testing.T) {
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
