// SPDX-License-Identifier: Apache-2.0

package install

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/testutil/must"
)

// TestRenewalFollowsRootOwnedDirectorySymlinks checks that renewals work after root has moved the
// state directory and /etc/keylime elsewhere and left symlinks behind.
func TestRenewalFollowsRootOwnedDirectorySymlinks(t *testing.T) {
	h := newTestHost(t)
	h.mkdir("data")
	for _, dir := range []string{"var/lib/omen-agent", "etc/keylime"} {
		h.mkdir(dir)
		name := filepath.Base(dir)
		must.OK(t, os.Rename(h.path(dir), h.path("data/"+name)))
		must.OK(t, os.Symlink(strings.Repeat("../", strings.Count(dir, "/"))+"data/"+name, h.path(dir)))
	}
	for range 2 {
		must.OK(t, h.renew(h.item("verifier", keylime.Verifier)))
		if served, installed := h.servedSerial(keylime.Verifier), h.installedSerial("verifier"); served != installed {
			t.Errorf("%s is served, %s installed", served, installed)
		}
	}
}
