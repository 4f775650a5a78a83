// SPDX-License-Identifier: Apache-2.0

package secrets

import (
	"bytes"
	"os"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestStoreChangesOnlyWhatDiffers(t *testing.T) {
	newMode := func(f *fixture) { f.secret.KeyMode = "0640" }
	extraKey := func(f *fixture) { writeFile(f.t, f.file("extra"), "") }
	blockProgress := func(f *fixture) { blockWrites(f.t, f.progressPath("wifi")) }
	blockKey := func(f *fixture) { writeFile(f.t, f.file("extra/obstacle"), "") }
	type result struct {
		value, pending string
		seals          int
		failed         bool
	}
	for name, tc := range map[string]struct {
		changes changes
		value   string
		want    result
	}{
		"same value":              {changes{useUnit}, "old", result{"old", "", 0, false}},
		"new value":               {nil, "new", result{"new", "content", 1, false}},
		"no action":               {changes{useUnit, useNoAction}, "new", result{"new", "", 1, false}},
		"edited file":             {changes{editFile}, "old", result{"old", "content", 0, false}},
		"missing empty file":      {changes{deleteFile}, "", result{"", "content", 1, false}},
		"dropped key":             {changes{extraKey}, "old", result{"old", "content", 0, false}},
		"new mode":                {changes{newMode, useUnit}, "old", result{"old", "access", 0, false}},
		"new mode without unit":   {changes{newMode}, "old", result{"old", "", 0, false}},
		"new mode while pending":  {changes{newMode, useUnit, withProgress(deliveryProgress{PendingSince: 1})}, "old", result{"old", "content", 1, false}},
		"damaged copy":            {changes{damageCopy}, "old", result{"old", "", 1, false}},
		"no copy and no progress": {changes{deleteCopy, deleteProgress}, "old", result{"old", "content", 1, false}},
		"key cannot be dropped":   {changes{blockKey}, "old", result{"old", "", 0, true}},
		"unknown owner":           {changes{useUnknownOwner}, "new", result{"old", "", 0, true}},
		"unreadable progress":     {changes{hideProgress}, "new", result{"old", "", 1, true}},
		"unwritable progress":     {changes{blockProgress}, "new", result{"old", "", 1, true}},
	} {
		f := tc.changes.newFixture(t)
		err := f.store(tc.value)
		if got := (result{f.value(), f.pending(), f.seals, err != nil}); got != tc.want {
			t.Errorf("%s: got %+v, want %+v: %v", name, got, tc.want, err)
		}
	}
}

func TestFailedSealKeepsCopyAndIsRetried(t *testing.T) {
	f := changes{breakTPM}.newFixture(t)
	before := must.Get(os.ReadFile(f.copyPath("wifi")))(t)
	err := f.store("new")
	after := must.Get(os.ReadFile(f.copyPath("wifi")))(t)
	if err == nil || f.value() != "new" || !bytes.Equal(before, after) {
		t.Errorf("the copy was replaced, or the value is %q: %v", f.value(), err)
	}
	f.tpmErr = nil
	must.OK(t, f.store("new"))
	if f.seals != 2 {
		t.Errorf("sealed %d times, want 2", f.seals)
	}
}

func TestFileWithOtherOwnerIsReplaced(t *testing.T) {
	f := newFixture(t)
	value := must.Get(f.newCopyReader(f).read(t.Context(), f.secret))(t)
	dir := must.Get(f.openSecretDir(value))(t)
	defer dir.Close()
	for _, tc := range []struct{ uid, gid, want int }{{value.uid, value.gid, 0}, {value.uid + 1, value.gid, 1}, {value.uid, value.gid + 1, 1}} {
		toWrite, _, _, err := diffFiles(dir, secretValue{f.secret, value.values, tc.uid, tc.gid})
		if len(toWrite) != tc.want || err != nil {
			t.Errorf("%+v: %d files to write: %v", tc, len(toWrite), err)
		}
	}
}

func TestRestoreWritesOnlyMissingFiles(t *testing.T) {
	rename := func(f *fixture) {
		must.OK(f.t, os.Rename(f.copyPath("wifi"), f.copyPath("db")))
		f.secret.Name = "db"
	}
	for name, tc := range map[string]struct {
		changes           changes
		servicesStarted   bool
		want, wantPending string
		wantErr           bool
	}{
		"boot":                   {changes: changes{reboot}, want: "old"},
		"late in the boot":       {changes: changes{reboot}, servicesStarted: true, want: "old", wantPending: "content"},
		"file exists":            {changes: changes{editFile}, want: "edited"},
		"deleted file":           {changes: changes{deleteFile}, want: "old", wantPending: "content"},
		"no progress":            {changes: changes{editFile, deleteProgress}, want: "old"},
		"half written":           {changes: changes{editFile, withProgress(deliveryProgress{Writing: true})}, want: "old", wantPending: "content"},
		"removed":                {changes: changes{deleteFile, withProgress(deliveryProgress{Removed: true})}},
		"no copy":                {changes: changes{reboot, deleteCopy}},
		"damaged copy":           {changes: changes{reboot, damageCopy}, wantErr: true},
		"copy of another secret": {changes: changes{reboot, rename}, wantErr: true},
		"no TPM":                 {changes: changes{reboot, breakTPM}, wantErr: true},
		"new owner is unknown":   {changes: changes{reboot, useUnknownOwner}, wantErr: true},
		"unreadable progress":    {changes: changes{deleteFile, hideProgress}, wantErr: true},
	} {
		f := tc.changes.newFixture(t)
		_, err := f.Restore(t.Context(), f, tc.servicesStarted)
		if f.value() != tc.want || f.pending() != tc.wantPending || (err != nil) != tc.wantErr {
			t.Errorf("%s: got the value %q and the pending change %q: %v", name, f.value(), f.pending(), err)
		}
	}
}
