// SPDX-License-Identifier: Apache-2.0

package keylime

import (
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// test/quickstart runs the manual's command with the real keylime_tenant.
func TestHintHasTheManualsSafeForm(t *testing.T) {
	_, command, _ := strings.Cut(AsKeylimeUser("keylime_tenant -c cvlist"), ": ")
	manual := string(must.Get(os.ReadFile("../../docs/keylime.md"))(t))
	if !strings.Contains(command, "runuser") || !strings.Contains(manual, "keylime# "+command+"\n") {
		t.Errorf("the manual does not have %q", command)
	}
}
