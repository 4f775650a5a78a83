// SPDX-License-Identifier: Apache-2.0

package install

import (
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestOnlyTheAgentInUseIsExamined(t *testing.T) {
	root := t.TempDir()
	must.OK(t, os.WriteFile(root+"/keylime_old", []byte("server_key_password"), 0o600))
	must.OK(t, os.WriteFile(root+"/keylime_new", append(make([]byte, 64<<10-5), payloadKeyOption...), 0o600))
	for names, want := range map[string]bool{"keylime_absent keylime_new": true, "keylime_old keylime_new": false, "keylime_absent": false} {
		if got := hasPayloadKeyOption(root, strings.Fields(names)); got != want {
			t.Errorf("%s: got %t", names, got)
		}
	}
}
