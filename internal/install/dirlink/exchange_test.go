// SPDX-License-Identifier: Apache-2.0

package dirlink

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/safefs"
)

// newLocation creates entries in a new parent directory. "a>b" is a symlink, and "a=b" is a file.
func newLocation(t *testing.T, entries string) Location {
	t.Helper()
	root := t.TempDir()
	for entry := range strings.FieldsSeq(entries) {
		if name, target, ok := strings.Cut(entry, ">"); ok {
			must.OK(t, os.Symlink(target, filepath.Join(root, name)))
			continue
		}
		name, content, _ := strings.Cut(entry, "=")
		must.OK(t, os.MkdirAll(filepath.Join(root, filepath.Dir(name)), 0o700))
		must.OK(t, os.WriteFile(filepath.Join(root, name), []byte(content), 0o600))
	}
	dir := must.Get(safefs.Open(root, "/"))(t)
	t.Cleanup(func() { dir.Close() })
	return Location{Dir: dir, Folder: "/certs", Target: "live"}
}

// listEntries describes the parent directory in the format of newLocation.
func listEntries(t *testing.T, l Location) string {
	t.Helper()
	var entries []string
	root := os.DirFS(l.Dir.Path())
	must.OK(t, fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
		case entry.Type() == fs.ModeSymlink:
			entries = append(entries, name+">"+must.Get(fs.ReadLink(root, name))(t))
		case !entry.IsDir():
			entries = append(entries, name+"="+string(must.Get(fs.ReadFile(root, name))(t)))
		}
		return err
	}))
	return strings.Join(entries, " ")
}

// A locationCase lists the entries before and after an operation. If after is empty, the operation
// must change nothing.
type locationCase struct {
	before, after string
	wantErr       bool
}

func runLocationCases(t *testing.T, act func(l Location, copied []safefs.File) error, cases map[string]locationCase) {
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			if tc.after == "" {
				tc.after = tc.before
			}
			l := newLocation(t, tc.before)
			err := act(l, []safefs.File{record.File("a", []byte("1")), record.File("b", []byte("2"))})
			if got := listEntries(t, l); got != tc.after || (err != nil) != tc.wantErr {
				t.Errorf("got %q, %v, want %q", got, err, tc.after)
			}
		})
	}
}

func TestTakeOverRemovesOnlyCopiedFiles(t *testing.T) {
	runLocationCases(t, Location.TakeOver, map[string]locationCase{
		"copied":               {"certs/a=1 certs/b=2", "certs>live", false},
		"changed":              {"certs/a=1 certs/b=3", "", true},
		"added":                {"certs/a=1 certs/c=", "", true},
		"subdirectory":         {"certs/a=1 certs/c/d=3", "", true},
		"temporary name taken": {".certs.omen=x certs/a=1", "", true},
	})
}

func TestResumeTakeOverFinishesOnlyStartedRemoval(t *testing.T) {
	runLocationCases(t, Location.ResumeTakeOver, map[string]locationCase{
		"partly removed":   {before: ".certs.omen>live certs/b=2", after: "certs>live"},
		"fully removed":    {before: ".certs.omen>live", after: "certs>live"},
		"nothing removed":  {before: ".certs.omen>live certs/a=1 certs/b=2"},
		"changed":          {before: ".certs.omen>live certs/b=3"},
		"unknown entry":    {before: ".certs.omen>live certs/b=2 certs/c>b"},
		"no takeover":      {before: "certs/b=2"},
		"other symlink":    {before: ".certs.omen>other certs/b=2"},
		"file at the path": {before: ".certs.omen>live certs=x"},
	})
}

func TestRestoreMissingOverwritesNothing(t *testing.T) {
	restore := func(l Location, copied []safefs.File) error { return l.RestoreMissing(copied, &record.OriginalDir{}) }
	runLocationCases(t, restore, map[string]locationCase{
		"directory":       {"certs/b=3", "certs/a=1 certs/b=3", false},
		"managed symlink": {"certs>live live/c=3", "", false},
		"other symlink":   {"certs>other", "", true},
		"file":            {"certs=x", "", true},
	})
}

func TestRestoreDirReplacesSymlinkOnlyWithCompleteCopy(t *testing.T) {
	restore := func(l Location, copied []safefs.File) error {
		state, err := l.State()
		if err != nil {
			return err
		}
		return l.RestoreDir(state, &record.OriginalDir{Mode: 0o700, UID: os.Geteuid(), GID: os.Getegid()}, copied)
	}
	runLocationCases(t, restore, map[string]locationCase{
		"symlink":              {"certs>live", "certs/a=1 certs/b=2", false},
		"nothing":              {"", "certs/a=1 certs/b=2", false},
		"temporary name taken": {".certs.omen-found/a=1 certs>live", "", true},
	})
	restoreInvalid := func(l Location, copied []safefs.File) error { return restore(l, []safefs.File{copied[0], copied[0]}) }
	runLocationCases(t, restoreInvalid, map[string]locationCase{"write fails": {"certs>live", ".certs.omen-found/a=1 certs>live", true}})
}

func TestRemoveIfLinkKeepsFiles(t *testing.T) {
	remove := func(l Location, _ []safefs.File) error { return l.RemoveIfLink("certs") }
	runLocationCases(t, remove, map[string]locationCase{
		"symlink": {before: "certs>live live/a=1", after: "live/a=1"},
		"file":    {before: "certs=x"},
	})
}

func TestUnreadableDirectoryDoesNotCountAsCopied(t *testing.T) {
	if same, err := newLocation(t, "certs/a/b=1").ContainsOnly("certs", nil); same || err == nil {
		t.Errorf("got %t, %v", same, err)
	}
}
