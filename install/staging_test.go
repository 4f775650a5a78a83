// SPDX-License-Identifier: Apache-2.0

package install

import (
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/install/livedir"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// TestInstallRejectsReplacedStagingDirectory simulates another program that replaces the
// staging directory with its own. The installation must fail and remove that directory, so that the
// operator has nothing to clean up.
func TestInstallRejectsReplacedStagingDirectory(t *testing.T) {
	const staged = "etc/web/omen/" + livedir.StagingName
	h := newTestHost(t)
	must.OK(t, h.renew(h.webItem()))
	before := h.snapshotWithModes("etc")
	hs, c := h.planInstall(h.webItem())
	must.OK(t, hs.run(c.prepareLiveDir, c.storeGeneration, c.planFiles, c.stageFiles))
	defer c.liveDir.Close()
	must.OK(t, c.beginJournal(t.Context(), hs))
	must.OK(t, os.RemoveAll(h.path(staged)))
	h.write(staged+"/new.web.crt", "theirs", 0o644)
	if hint := errhint.Of(c.switchFiles(hs)); !strings.HasPrefix(hint, "run the command again") {
		t.Errorf("the hint is %q", hint)
	}
	must.OK(t, revert(hs, c))
	if diff := cmp.Diff(before, h.snapshotWithModes("etc")); diff != "" {
		t.Error(diff)
	}
	must.OK(t, h.renew(h.webItem()))
}
