// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// "omen init" replaces only a policy whose first line has the checksum of the rest.
func TestStatusPolicyOfSetupCountsAsUnedited(t *testing.T) {
	stored := strings.TrimSpace(string(must.Get(os.ReadFile("../../../dist/setup/omen-status.hcl"))(t)))
	_, rules, _ := strings.Cut(stored, "\n")
	if want := (staffPolicy{rules: rules}).text(); stored != want {
		t.Errorf("the file must be:\n%s", want)
	}
}

func TestPackageHasCurrentBackupPolicy(t *testing.T) {
	if stored := string(must.Get(os.ReadFile("../../../dist/backup/omen-backup.hcl"))(t)); stored != backupPolicy.text() {
		t.Errorf("the file must be:\n%s", backupPolicy.text())
	}
}
