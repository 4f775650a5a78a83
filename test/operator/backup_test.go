// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

func TestBackupDeletesNothingAfterFailure(t *testing.T) {
	script := must.Get(filepath.Abs("../../dist/backup/omen-backup.sh"))(t)
	dir := t.TempDir()
	old := filepath.Join(dir, "openbao-20200101T000000Z.snap")
	alert := filepath.Join(t.TempDir(), "alert")
	must.OK(t, os.WriteFile(old, nil, 0o600))
	must.OK(t, os.Chtimes(old, time.Time{}, time.Now().AddDate(0, 0, -30)))
	must.OK(t, os.WriteFile(alert, []byte("#!/bin/sh\necho \"alert: $OMEN_LEVEL $OMEN_KIND\"\n"), 0o700))
	f := server.NewFleet(t)
	f.Write("sys/policies/acl/nothing", map[string]any{"policy": `path "nothing" { capabilities = ["read"] }`})
	t.Setenv("BAO_TOKEN", f.CreateToken("nothing"))
	t.Setenv("OMEN_ALERT", alert)

	r := runShell(t, "cd "+dir+" && sh "+script)
	if r.code == 0 || !strings.Contains(r.stderr, "snapshot") || r.stdout != "alert: critical backup\n" {
		t.Errorf("exit code %d:\n%s%s", r.code, r.stdout, r.stderr)
	}
	if files := must.Get(filepath.Glob(dir + "/*"))(t); !slices.Equal(files, []string{old}) {
		t.Errorf("the directory has %q", files)
	}
}

func TestBackupNamesStorageWithoutSnapshots(t *testing.T) {
	script := must.Get(filepath.Abs("../../dist/backup/omen-backup.sh"))(t)
	for name, tc := range map[string]struct {
		storage   string
		wantNamed bool
	}{
		"packaged storage": {storage: "pebbledb", wantNamed: true},
		"Raft":             {storage: "raft"},
		"unknown storage":  {},
	} {
		t.Run(name, func(t *testing.T) {
			bao := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if strings.HasSuffix(r.URL.Path, "/snapshot") {
					http.Error(w, `{"errors": ["unsupported path"]}`, http.StatusNotFound)
					return
				}
				fmt.Fprintf(w, `{"auth": {}, "storage_type": %q}`, tc.storage)
			}))
			defer bao.Close()
			t.Setenv("BAO_ADDR", bao.URL)
			t.Setenv("BAO_TOKEN", "test")

			r := runShell(t, "cd "+t.TempDir()+" && sh "+script)
			if r.code != 2 || !strings.Contains(r.stderr, "unsupported path") {
				t.Fatalf("exit code %d:\n%s", r.code, r.stderr)
			}
			if named := strings.Contains(r.stderr, "storage type is "+tc.storage); named != tc.wantNamed {
				t.Errorf("the error names the storage type: got %t, want %t:\n%s", named, tc.wantNamed, r.stderr)
			}
		})
	}
}

func TestBackupDeletesOnlyItsOwnSnapshots(t *testing.T) {
	script := must.Get(filepath.Abs("../../dist/backup/omen-backup.sh"))(t)
	// The test server has no Raft storage.
	runShell(t, "cd "+t.TempDir()+`; bao() { touch incomplete; }
touch -d '15 days ago' openbao-20200101T000000Z.snap openbao-before-upgrade.snap
. `+script+`
test ! -e openbao-20200101T000000Z.snap && ls`).expect(0, "openbao-before-upgrade.snap")
}
