// SPDX-License-Identifier: Apache-2.0

package install

import (
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/install/internal/livedir"
	"funlab.casa/omen/internal/util/errhint"
)

// TestStagedFilesExchanged: another program puts a folder of its own in the place of the staged
// files. The installation removes it, so nothing is left for a person to remove.
func TestStagedFilesExchanged(t *testing.T) {
	const staged = "etc/web/omen/" + livedir.NextName
	h := newHost(t)
	h.must(h.renew(h.web()))
	before := h.exactly("etc")
	f, c := h.planned(h.web())
	h.must(f.run(c.openFolder, c.store, c.stage))
	defer c.folder.Close()
	h.must(c.announce(t.Context(), f))
	h.must(os.RemoveAll(h.path(staged)))
	h.write(staged+"/new.web.crt", "theirs", 0o644)
	if hint := errhint.Of(c.switchFiles(f)); !strings.HasPrefix(hint, "run again") {
		t.Errorf("the hint is %q", hint)
	}
	h.must(revert(f, c))
	if diff := cmp.Diff(before, h.exactly("etc")); diff != "" {
		t.Error(diff)
	}
	h.must(h.renew(h.web()))
}
