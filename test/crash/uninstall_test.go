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

// TestUninstallRetryAfterFault kills an uninstallation before each call that changes the
// disk, and fails each such call with EIO. A second uninstallation must restore /etc to its
// original state.
func TestUninstallRetryAfterFault(t *testing.T) {
	for offset, s := range []struct {
		scenario
		unverified bool // the last installation was killed and left its journal
	}{
		{name: "Keylime", priorInstalls: 1},
		{name: "Keylime with original files", priorInstalls: 1, hasOriginalFiles: true},
		{name: "general set", priorInstalls: 1, generalProfile: true},
		{name: "general set with original files", priorInstalls: 1, hasOriginalFiles: true, generalProfile: true},
		{name: "general set with a journal", hasOriginalFiles: true, generalProfile: true, unverified: true},
	} {
		t.Run(s.name, func(t *testing.T) {
			b, dir := newTestbed(t, s.scenario)
			if s.unverified {
				b.killBeforeCommit(t, dir)
			}
			h, err := b.cloneHost(b.baseRoot, filepath.Join(dir, "plan"))
			must.OK(t, err)
			r, calls, err := h.trace(h.request(b.followUpSet, ActionUninstall))
			if err != nil || r.err != nil {
				t.Fatalf("without a fault: %v, %v", r.err, err)
			}
			var cases []uninstallFault
			for _, c := range mutatingCalls(calls) {
				if c.isUnder(h.root) {
					cases = append(cases, uninstallFault{c, "signal=KILL"}, uninstallFault{c, "error=EIO"})
				}
			}
			if len(cases) < 40 {
				t.Fatalf("only %d faults: strace does not see the uninstallation", len(cases))
			}
			cases = sample(cases, strideUninstall, offset)
			runCases(t, dir, cases, b.uninstallTwice)
			t.Logf("injected %d faults", len(cases))
		})
	}
}

// killBeforeCommit installs fixture.nextSet on the base host, and kills the installation just before
// it removes its journal.
func (b *testbed) killBeforeCommit(t *testing.T, dir string) {
	t.Helper()
	calls := b.traceBaseline(t, dir)
	commit := calls[mustFindCall(t, calls, `^unlinkat .*/journal$`)]
	h := b.hostAt(b.baseRoot)
	if r, _, err := h.killAt(h.request(b.nextSet, ActionInstall), commit); err != nil || !r.killed {
		t.Fatalf("not killed: %v, %v", r.err, err)
	}
}

type uninstallFault struct {
	call
	action string // fault in the syntax of strace's inject option
}

func (f uninstallFault) String() string { return f.action + " at " + f.call.String() }

func (b *testbed) uninstallTwice(fault uninstallFault, root string) (err error) {
	h, err := b.cloneHost(b.baseRoot, root)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, h.destroy()) }()
	req := h.request(b.followUpSet, ActionUninstall)
	if _, _, err := h.trace(req, "-e", fmt.Sprintf("inject=%s:%s:when=%d", fault.name, fault.action, fault.ordinal)); err != nil {
		return err
	}
	if r := h.run(req); r.err != nil && !strings.Contains(r.stderr, "not installed") {
		return fmt.Errorf("the second uninstallation: %w", r.err)
	}
	remaining, err := listWithHashes(h.root, "etc")
	if err != nil {
		return err
	}
	return diffListings(b.originalEtc, remaining)
}
