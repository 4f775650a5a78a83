// SPDX-License-Identifier: Apache-2.0

//go:build long

package crash

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// TestComponentRemovalSurvivesKillAtEveryCall kills the installation that removes Keylime's stopped
// servers from a host that keeps its tenant. The next installation must finish the removal.
func TestComponentRemovalSurvivesKillAtEveryCall(t *testing.T) {
	dir := filepath.Join(tmpfsDir(), t.Name())
	fx := scenario{priorInstalls: 1, withServices: true}.newFixture(t)
	fx.previousSets[0].items[0].Output.PEM = "" // in the later sets, bundleLink belongs to the tenant
	base := must.Get(fx.prepareHost(filepath.Join(dir, "base")))(t)
	must.OK(t, base.stopServices())

	fx.withServices = false
	fx.nextSet = fx.newCertSet("new set")
	fx.followUpSet = fx.newCertSet("follow-up set")
	b := &testbed{fixture: fx, baseRoot: base.root}
	calls := sample(mutatingCalls(b.traceBaseline(t, dir)), strideKill, 0)
	runCases(t, dir, calls, b.checkKilledRemoval)
	t.Logf("killed before %d calls", len(calls))
}

func (b *testbed) checkKilledRemoval(target call, root string) (err error) {
	h, err := b.cloneHost(b.baseRoot, root)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, h.destroy()) }()
	if _, _, err := h.killAt(h.request(b.nextSet, ActionInstall), target); err != nil {
		return err
	}
	if r := h.run(h.request(b.followUpSet, ActionInstall)); r.err != nil {
		return fmt.Errorf("the next installation: %w", r.err)
	}
	if err := h.checkSetComplete(h.liveDir(), b.followUpSet); err != nil {
		return err
	}
	for _, pattern := range []string{h.liveDir() + "/*", h.storeDir() + "/current/*", "/etc/keylime/*.conf.d/*"} {
		files, err := filepath.Glob(h.root + pattern)
		if err != nil {
			return err
		}
		list := strings.Join(files, " ")
		if !strings.Contains(list, "tenant") || strings.Contains(list, "verifier") || strings.Contains(list, "registrar") {
			return fmt.Errorf("got %s, want only the tenant's files", list)
		}
	}
	return nil
}
