// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
)

func TestOnlyStateOfWrongTypeIsMovedAside(t *testing.T) {
	for file, wantKept := range map[string]bool{
		"state":                   false,
		"state/status.json":       true,
		"state/status.json/file":  false,
		"state/secrets":           false,
		"state/secrets/wifi":      true,
		"state/secrets/wifi/file": false,
		"state/unknown/file":      true,
	} {
		root := t.TempDir()
		writeFileWithParents(t, filepath.Join(root, file), "")
		newTestAgent(new(config.Config), &install.Installer{Root: root}, root+"/state").moveDamagedStateAside()
		if kept := fileExists(filepath.Join(root, file)); kept != wantKept {
			t.Errorf("%s is kept: %t", file, kept)
		}
	}
}

func TestLegacyFileIsRemovedOnlyAfterMigration(t *testing.T) {
	for _, isBlocked := range []bool{false, true} {
		a := newAgentWithStateDir(t.TempDir())
		dir := a.tpm.StateDir
		writeFileWithParents(t, dir+"/applied.json", "{}")
		writeFileWithParents(t, dir+"/unknown.json", "{}")
		if isBlocked {
			writeFileWithParents(t, fmt.Sprintf("%s/.%s.new-%d/obstacle", dir, stateFileName, os.Getpid()), "")
		}
		err := a.updateState(func(*stateFile) {})
		if fileExists(dir+"/applied.json") != isBlocked || !fileExists(dir+"/unknown.json") {
			t.Errorf("the wrong file was removed after the error %v", err)
		}
	}
}

func TestFailureIsStashedOnlyWhileItCannotBeSaved(t *testing.T) {
	a, root := newAgentWithTenant(t)
	must.OK(t, os.MkdirAll(root+"/run", 0o755))
	for _, tc := range []struct {
		failure *Failure
		saveErr error
		want    bool
	}{{new(Failure), syscall.ENOSPC, true}, {nil, syscall.ENOSPC, false}, {new(Failure), nil, false}} {
		a.stashUnsavedFailure(a.now(), tc.failure, tc.saveErr)
		if got := fileExists(root + unsavedFailurePath); got != tc.want {
			t.Errorf("%+v: stashed: %t", tc, got)
		}
	}
}

func TestUnreadableSetMayNeedAnyRoot(t *testing.T) {
	a, root := newAgentWithInstalledSets(t)
	mayNeed := func(anchor string, matches bool) bool {
		return trustAdapter{a}.MayHaveInstalled(anchor, func(*x509.Certificate) bool { return matches })
	}
	if !mayNeed("", true) || mayNeed("", false) || mayNeed("other.pem", true) {
		t.Error("the result does not depend on both the anchor and the chain")
	}
	makeUnreadable(t, filepath.Join(root, install.DefaultStateDir, "web"))
	if !mayNeed("", false) {
		t.Error("an unreadable set counts as not installed")
	}
}
