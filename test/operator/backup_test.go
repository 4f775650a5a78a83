// SPDX-License-Identifier: Apache-2.0

package operator

import (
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
	must.OK(t, os.WriteFile(alert, []byte("#!/bin/sh\necho \"alert: $OMEN_LEVEL $OMEN_KIND $(umask)\"\n"), 0o700))
	f := server.NewFleet(t)
	f.Write("sys/policies/acl/nothing", map[string]any{"policy": `path "nothing" { capabilities = ["read"] }`})
	t.Setenv("BAO_TOKEN", f.CreateToken("nothing"))
	t.Setenv("OMEN_ALERT", alert)

	r := runShell(t, "cd "+dir+" && umask 022 && sh "+script)
	if r.code == 0 || !strings.Contains(r.stderr, "snapshot") || r.stdout != "alert: critical backup 0077\n" {
		t.Errorf("exit code %d:\n%s%s", r.code, r.stdout, r.stderr)
	}
	if files := must.Get(filepath.Glob(dir + "/*"))(t); !slices.Equal(files, []string{old}) {
		t.Errorf("the directory has %q", files)
	}
}
