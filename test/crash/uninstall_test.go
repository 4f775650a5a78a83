// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

// TestUninstallCanBeRepeatedAfterFault kills an uninstallation before each call that changes the
// disk, and fails each such call with EIO. A second uninstallation must restore /etc as it was found.
func TestUninstallCanBeRepeatedAfterFault(t *testing.T) {
	for offset, s := range []struct {
		scenario
		unproven bool // the last installation was killed, and has left its journal
	}{
		{scenario: scenario{name: "Keylime", before: 1}},
		{scenario: scenario{name: "Keylime with original files", before: 1, byHand: true}},
		{scenario: scenario{name: "general set", before: 1, general: true}},
		{scenario: scenario{name: "general set with original files", before: 1, byHand: true, general: true}},
		{scenario: scenario{name: "general set with a journal", byHand: true, general: true}, unproven: true},
	} {
		t.Run(s.name, func(t *testing.T) {
			b, dir := newBench(t, s.scenario)
			if s.unproven {
				b.killBeforeCommit(t, dir)
			}
			h, err := b.hostFrom(b.base, filepath.Join(dir, "plan"))
			if err != nil {
				t.Fatal(err)
			}
			r, calls, err := h.trace(h.order(b.last, Remove))
			if err != nil || r.err != nil {
				t.Fatalf("undisturbed: %v, %v", r.err, err)
			}
			var cases []uninstallFault
			for _, c := range changing(calls) {
				if c.within(h.root) {
					cases = append(cases, uninstallFault{c, "signal=KILL"}, uninstallFault{c, "error=EIO"})
				}
			}
			if len(cases) < 40 {
				t.Fatalf("only %d faults: strace does not see the uninstallation", len(cases))
			}
			cases = every(cases, strideUndo, offset)
			sweep(t, dir, cases, b.uninstallTwice)
			t.Logf("injected %d faults", len(cases))
		})
	}
}

// killBeforeCommit installs the next set on the base host, and kills the installation before it
// removes its journal.
func (b *bench) killBeforeCommit(t *testing.T, dir string) {
	t.Helper()
	calls := b.plan(t, dir)
	commit := calls[mustFindCall(t, calls, `^unlinkat .*/journal$`)]
	h := b.host(b.base)
	if r, _, err := h.killAt(h.order(b.next, Install), commit); err != nil || !r.killed {
		t.Fatalf("not killed: %v, %v", r.err, err)
	}
}

type uninstallFault struct {
	call
	action string // in the syntax of strace
}

func (f uninstallFault) String() string { return f.action + " at " + f.call.String() }

func (b *bench) uninstallTwice(fault uninstallFault, root string) (err error) {
	h, err := b.hostFrom(b.base, root)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, h.remove()) }()
	order := h.order(b.last, Remove)
	if _, _, err := h.trace(order, "-e", fmt.Sprintf("inject=%s:%s:when=%d", fault.name, fault.action, fault.ordinal)); err != nil {
		return err
	}
	if r := h.run(order); r.err != nil && !strings.Contains(r.stderr, "not installed") {
		return fmt.Errorf("the second uninstallation: %w", r.err)
	}
	left, err := inventory(h.root, "etc")
	if err != nil {
		return err
	}
	return difference(b.found, left)
}
