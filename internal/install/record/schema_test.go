// SPDX-License-Identifier: Apache-2.0

package record

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/util/safefs"
)

// Root deletes and overwrites the paths in a record, so each field must be validated.
func TestDecodeRejectsInvalidFields(t *testing.T) {
	const journal = `{"version":1,"from":2,"to":3,"adopted":4,"services":["web"],"outputs":[{"path":"/ca.pem","target":"live"}],
"written":[{"component":"agent","places":[{"folder":"conf.d","name":"file","before":{"mode":5,"uid":6,"gid":7}}]}]}`
	const original = `{"version":1,"at":"/certs","services":[{"profile":"web"}],"outputs":[{"path":"/ca.pem"}],
"drop_ins":[{"component":"agent","file":{"is_folder":false,"uid":2}}],"folder":{"generation":3,"uid":4,"files":[{"name":"key","uid":5}]}}`
	for _, tc := range []struct {
		valid   string
		empty   func() Record
		invalid map[string][]string
	}{
		{journal, func() Record { return &Journal{} }, map[string][]string{
			"1": {"2", `1,"unknown":1`, `1,"version":1`, `1,"Version":1`}, "2": {"-2", "1000000"}, "3": {"-1", "-2"}, "4": {"-2"}, "5": {"4096"}, "6": {"-1"}, "7": {"-1"},
			"web": {"a/b"}, "agent": {"a/b"}, "conf.d": {".."}, "file": {"", ".", "..", "a/b"},
			"/ca.pem": {"ca.pem", "/a/../b"}, "live": {`\u0000`}, "]}]}": {"]}]}{}"},
		}},
		{original, func() Record { return &Original{} }, map[string][]string{
			"1": {"2"}, "2": {"-1"}, "3": {"-1", "-2"}, "4": {"-1"}, "5": {"-1"}, "false": {"true"},
			"/certs": {"/", "certs", "/a/../b"}, "web": {"a/b"}, "agent": {"a/b"}, "key": {"a/b"}, "/ca.pem": {"ca.pem"},
		}},
	} {
		must.OK(t, Decode([]byte(tc.valid), tc.empty()))
		for value, replacements := range tc.invalid {
			for _, replacement := range replacements {
				if err := Decode([]byte(strings.Replace(tc.valid, value, replacement, 1)), tc.empty()); err == nil {
					t.Errorf("%T: accepted %q in place of %q", tc.empty(), replacement, value)
				}
			}
		}
	}
}

func TestLoadMovesOnlyCorruptOrUntrustedRecordAside(t *testing.T) {
	testenv.Require(t, testenv.Root())
	for name, tc := range map[string]struct {
		file      string
		version   int
		mode      uint32
		uid       int
		wantMoved bool
		wantErr   error
	}{
		"valid":                 {OriginalName, 1, 0o600, 0, false, nil},
		"corrupt":               {OriginalName, 0, 0o600, 0, true, nil},
		"newer":                 {OriginalName, 2, 0o600, 0, false, ErrNewer},
		"newer but dispensable": {JournalName, 2, 0o600, 0, true, nil},
		"writable by its group": {OriginalName, 1, 0o620, 0, true, nil},
		"other owner":           {OriginalName, 1, 0o600, 4711, true, nil},
	} {
		t.Run(name, func(t *testing.T) {
			dir := must.Get(safefs.Open(t.TempDir(), "/"))(t)
			defer dir.Close()
			must.OK(t, dir.Create(safefs.File{Name: tc.file, Mode: tc.mode, UID: tc.uid, Content: fmt.Appendf(nil, `{"version":%d}`, tc.version)}))
			_, corrupt, err := Load(dir, tc.file, &Original{}, slog.New(slog.DiscardHandler))
			moved := must.Get(dir.Stat(tc.file))(t).Kind == safefs.Absent
			if moved != tc.wantMoved || corrupt != moved || !errors.Is(err, tc.wantErr) {
				t.Errorf("moved: %t, corrupt: %t, %v", moved, corrupt, err)
			}
		})
	}
}

func TestOnlySettingsLinksAndFirstInstallNeedUndo(t *testing.T) {
	for name, tc := range map[string]struct {
		journal *Journal
		want    bool
	}{
		"no journal":         {nil, false},
		"renewal":            {&Journal{Written: []keylime.Change{{}}}, false},
		"settings":           {&Journal{Written: []keylime.Change{{Places: []keylime.EntryChange{{}}}}}, true},
		"links":              {&Journal{Outputs: []Link{{}}}, true},
		"first installation": {&Journal{From: None}, true},
	} {
		if got := tc.journal.MayBePartlyApplied(); got != tc.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestMergeKeepsOldestContentOfEachFile(t *testing.T) {
	oldest := keylime.EntryChange{Name: "a", Before: &keylime.Entry{Content: []byte("original")}}
	for _, earlier := range []bool{true, false} {
		journal := &Journal{LinkMade: !earlier, Written: []keylime.Change{
			{Component: "agent", Changed: !earlier, Places: []keylime.EntryChange{{Name: "a"}, {Name: "b"}, {Folder: "d", Name: "a"}}},
			{Component: "tenant"},
		}}
		journal.Merge(&Journal{LinkMade: earlier, Written: []keylime.Change{{Component: "agent", Changed: earlier, Places: []keylime.EntryChange{oldest}}}})
		want := &Journal{LinkMade: true, Written: []keylime.Change{
			{Component: "agent", Changed: true, Places: []keylime.EntryChange{oldest, {Name: "b"}, {Folder: "d", Name: "a"}}},
			{Component: "tenant"},
		}}
		if diff := cmp.Diff(want, journal); diff != "" {
			t.Error(diff)
		}
	}
}

func TestCheckPathRejectsMovedSet(t *testing.T) {
	for installedAt, want := range map[string]error{"": nil, "/etc/web": nil, "/etc/other": ErrMoved} {
		original := &Original{At: installedAt}
		if err := original.CheckPath("/etc/web"); !errors.Is(err, want) {
			t.Errorf("installed at %q: got %v, want %v", installedAt, err, want)
		}
	}
}
