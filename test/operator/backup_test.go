// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

func TestBackupDeletesNothingAfterFailure(t *testing.T) {
	t.Parallel()
	script := must.Get(filepath.Abs("../../dist/backup/omen-backup.sh"))(t)
	dir := t.TempDir()
	old := filepath.Join(dir, "openbao-20200101T000000Z.snap")
	alert := filepath.Join(t.TempDir(), "alert")
	must.OK(t, os.WriteFile(old, nil, 0o600))
	must.OK(t, os.Chtimes(old, time.Time{}, time.Now().AddDate(0, 0, -30)))
	must.OK(t, os.WriteFile(alert, []byte("#!/bin/sh\necho \"alert: $OMEN_LEVEL $OMEN_KIND $(umask)\"\n"), 0o700))
	f := newFleet(t)
	f.Write("sys/policies/acl/nothing", map[string]any{"policy": `path "nothing" { capabilities = ["read"] }`})
	setenv(t, "BAO_TOKEN", f.CreateToken("nothing"))
	setenv(t, "OMEN_ALERT", alert)

	r := runShell(t, "cd "+dir+" && umask 022 && sh "+script)
	if r.code == 0 || !strings.Contains(r.stderr, "snapshot") || r.stdout != "alert: critical backup 0077\n" {
		t.Errorf("exit code %d:\n%s%s", r.code, r.stdout, r.stderr)
	}
	if files := must.Get(filepath.Glob(dir + "/*"))(t); !slices.Equal(files, []string{old}) {
		t.Errorf("the directory has %q", files)
	}
}

func TestApplyStoresItsFileAndOnlyChangesNeedBackup(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.StoreJoinDocument()
	text := fmt.Sprintf("[host.web]\ntpm = %q\nnginx = \"web.example.test\"\n", f.NewHost("web").ID)
	marker := f.Read("auth/tpm/changes")["marker"]
	want := func(isChanged bool, stored string) {
		t.Helper()
		before := marker
		marker = f.Read("auth/tpm/changes")["marker"]
		content, _ := base64.StdEncoding.DecodeString(fmt.Sprint(f.Read("auth/tpm/fleet-file")["content"]))
		if (marker != before) != isChanged || !strings.HasSuffix(string(content), stored) {
			t.Errorf("the marker has changed: %t; the file is %q", marker != before, content)
		}
	}
	restoreToken := useOperatorToken(t, f)
	file := writeFleetFile(t, text)
	runOmen(t, "", "apply", "-y", "-f", file).expect(0)
	want(true, text)
	runOmen(t, "", "apply", "-y", "-f", file).expect(0)
	runOmen(t, "", "status", "-f", file)
	want(false, text)
	renamed := strings.Replace(text, "web.example", "www.example", 1)
	runOmen(t, "n\n", "apply", "-f", writeFleetFile(t, renamed)).expectAbsent("backups will lack")
	want(false, text)
	runOmen(t, "", "apply", "-y", "-f", writeFleetFile(t, text+"# a comment\n")).expect(0)
	want(true, text+"# a comment\n")
	restoreToken()

	for _, policy := range []string{"omen-status", "omen-on-call", "omen-host-web"} {
		if got := f.Capabilities([]string{policy}, []string{"auth/tpm/fleet-file"})["auth/tpm/fleet-file"]; !slices.Equal(got, []string{"deny"}) {
			t.Errorf("%s may %q the file", policy, got)
		}
	}
	f.Write("sys/policies/acl/older", map[string]any{"policy": `path "auth/tpm/fleet-file" { capabilities = ["deny"] }`})
	setenv(t, "BAO_TOKEN", f.CreateToken("omen-operator", "older"))
	runOmen(t, "", "apply", "-y", "--prune", "-f", writeFleetFile(t, renamed)).expect(0, "backups will lack this version")
	want(true, text+"# a comment\n")
	setenv(t, "BAO_TOKEN", f.CreateToken("omen-on-call"))
	runOmen(t, "", "quarantine", "web", "-y").expect(0)
	want(true, text+"# a comment\n")
}
