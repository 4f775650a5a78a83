// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/shared/config"
)

// The cron job must not stop the renewal, which fails only later because there is no TPM. The
// warning disappears once the operator adds the job to the readers setting.
func TestConflictingJobOnlyCausesWarning(t *testing.T) {
	root := t.TempDir()
	cronFile := filepath.Join(root, "etc", "cron.d", "backup")
	writeFileWithParents(t, cronFile, "@daily root tar cf /backup/certs.tar /etc/keylime/certs\n")
	c := &config.Config{TPM: config.TPM{Device: "unix:" + root + "/no-tpm"}, Certificates: []config.Certificate{{Name: "verifier", Profile: "keylime-verifier", Path: "pki_int"}}}
	a := newTestAgent(c, &install.Installer{Root: root}, filepath.Join(t.TempDir(), "state"))
	_, err := a.Renew(t.Context(), nil)
	var stepErr *StepError
	if !errors.As(err, &stepErr) || stepErr.Step == StepInstall {
		t.Fatalf("got %v", err)
	}
	if warnings := a.ConflictingJobs(t.Context()); len(warnings) != 1 || !strings.Contains(warnings[0], "/etc/cron.d/backup:1 mentions /etc/keylime/certs") {
		t.Errorf("warnings: %q", warnings)
	}
	c.Keylime.Readers = []string{"/etc/cron.d/backup"}
	if warnings := a.ConflictingJobs(t.Context()); len(warnings) != 0 {
		t.Errorf("a listed reader causes a warning: %q", warnings)
	}
}

func TestEmptyJobSearchLastsAnHour(t *testing.T) {
	root := t.TempDir()
	c := &config.Config{Certificates: []config.Certificate{{Name: "verifier", Profile: "keylime-verifier", Path: "pki_int"}}}
	a := newTestAgent(c, &install.Installer{Root: root}, filepath.Join(t.TempDir(), "state"))
	now := time.Now()
	a.now = func() time.Time { return now }
	wantJobs := func(after time.Duration, want int) {
		t.Helper()
		now = now.Add(after)
		if jobs := a.otherJobs(t.Context()); len(jobs) != want {
			t.Errorf("got %q, want %d jobs", jobs, want)
		}
	}
	wantJobs(0, 0)
	cronFile := filepath.Join(root, "etc", "cron.d", "renew")
	writeFileWithParents(t, cronFile, "@daily root cp new.crt /etc/keylime/certs\n")
	wantJobs(time.Minute, 0)
	wantJobs(time.Hour, 1)
	wantJobs(time.Minute, 1)
	writeFileWithParents(t, cronFile, "")
	wantJobs(time.Minute, 0)
}
