// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// TestRecoverySurvivesKillAtEveryCall kills an installation while the live directory is being
// switched. It then kills the boot-time recovery at each system call, and checks that another boot
// repairs the host.
func TestRecoverySurvivesKillAtEveryCall(t *testing.T) {
	for offset, s := range scenarios {
		if s.withServices || s.onLowerLayer { // this test does not remount the overlay after a reboot
			continue
		}
		t.Run(s.name, func(t *testing.T) {
			b, dir := newTestbed(t, s)
			cases := sample(b.liveDirSwitchCalls(b.traceBaseline(t, dir)), s.stride(strideKill), offset)
			runCases(t, dir, cases, b.checkKilledRecovery)
			t.Logf("recovery was killed at every call after %d states", len(cases))
		})
	}
}

// liveDirSwitchCalls returns the renames and unlinks outside the generation store. A kill at one of
// these calls can leave services with files from different certificate sets.
func (b *testbed) liveDirSwitchCalls(calls []call) (selected []call) {
	for _, c := range mutatingCalls(calls) {
		name := c.paths()[len(c.paths())-1]
		if !strings.Contains(name, b.storeDir()) && (strings.HasPrefix(c.name, "rename") || strings.HasPrefix(c.name, "unlink")) {
			selected = append(selected, c)
		}
	}
	return selected
}

func (b *testbed) checkKilledRecovery(installKill call, root string) (err error) {
	h, err := b.cloneHost(b.baseRoot, root)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, h.destroy()) }()
	if _, _, err := h.killAt(h.request(b.nextSet, b.action()), installKill); err != nil {
		return err
	}
	calls, err := b.traceRecovery(h)
	if err != nil {
		return err
	}
	for _, c := range sample(calls, strideRecovery, installKill.ordinal) {
		if err := b.killAndRepeatRecovery(h, c); err != nil {
			return fmt.Errorf("recovery killed before %v: %w", c, err)
		}
	}
	return nil
}

// traceRecovery runs the recovery on a copy of h, and returns the calls that change the host's
// files.
func (b *testbed) traceRecovery(h *testHost) (calls []call, err error) {
	cloned, err := h.clone(h.root + ".again")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, cloned.removeFiles()) }()
	r, traced, err := cloned.trace(cloned.request(b.followUpSet, ActionUnseal))
	if err != nil || r.err != nil && !strings.Contains(r.stderr, "not installed") {
		return nil, errors.Join(err, r.err)
	}
	for _, c := range mutatingCalls(traced) {
		if c.isUnder(cloned.root) {
			calls = append(calls, c)
		}
	}
	return calls, nil
}

func (b *testbed) killAndRepeatRecovery(h *testHost, target call) (err error) {
	cloned, err := h.clone(h.root + ".again")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, cloned.removeFiles()) }()
	if _, _, err := cloned.killAt(cloned.request(b.followUpSet, ActionUnseal), target); err != nil {
		return err
	}
	if err := b.checkFilesIntact(cloned, []*certSet{b.nextSet}); err != nil {
		return err
	}
	if err := cloned.boot(); err != nil {
		return err
	}
	_, err = b.checkConsistent(cloned, b.nextSet)
	return err
}

// TestRecoveryWorksOnFullDisk checks that recovery makes the live directory consistent even if no
// more bytes can be written.
func TestRecoveryWorksOnFullDisk(t *testing.T) {
	for _, s := range scenarios {
		if s.withServices || s.onLowerLayer || s.sealedKeys || s.startsEmpty() {
			// Sealed keys are among the skipped cases, because unsealing them needs space on the
			// tmpfs.
			continue
		}
		t.Run(s.name, func(t *testing.T) {
			b, dir := newTestbed(t, s)
			cases := b.liveDirSwitchCalls(b.traceBaseline(t, dir))
			runCases(t, dir, sample(cases, s.stride(strideKill), 0), b.checkRecoveryOnFullDisk)
			t.Logf("recovered %d times", len(cases))
		})
	}
}

func (s scenario) startsEmpty() bool { return s.priorInstalls == 0 && !s.hasOriginalFiles }

func (b *testbed) checkRecoveryOnFullDisk(target call, root string) (err error) {
	if err := os.MkdirAll(root, 0o755); err != nil {
		return err
	}
	if err := syscall.Mount("tmpfs", root, "tmpfs", 0, "mode=0755,size=4m"); err != nil {
		return err
	}
	h := b.hostAt(root)
	defer func() { err = errors.Join(err, syscall.Unmount(root, syscall.MNT_DETACH), h.removeFiles()) }()
	if err := copyTree(b.baseRoot, root); err != nil {
		return err
	}
	if _, _, err := h.killAt(h.request(b.nextSet, b.action()), target); err != nil {
		return err
	}
	if err := fillDisk(filepath.Join(root, "var/full")); err != nil {
		return err
	}
	if err := h.boot(); err != nil {
		return err
	}
	_, err = b.checkConsistent(h, b.nextSet)
	return err
}

// fillDisk writes to the named file until it gets ENOSPC.
func fillDisk(name string) error {
	file, err := os.Create(name)
	if err != nil {
		return err
	}
	defer file.Close()
	for err == nil {
		_, err = file.Write(make([]byte, 4096))
	}
	if errors.Is(err, syscall.ENOSPC) {
		return nil
	}
	return err
}
