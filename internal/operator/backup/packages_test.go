// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"os"
	"testing"

	"funlab.casa/omen/internal/shared/savedpaths"
	"funlab.casa/omen/internal/testutil/must"
)

func TestAptFilesAreSavedOnlyWithPackageCache(t *testing.T) {
	m := newMachine(t, files{"/etc/apt/sources.list": "deb https://example.test ./\n", "/etc/apt/auth.conf": "password"})
	if saved := must.Get(collectFiles(t, m, new(Manifest)))(t); len(saved) > 0 {
		t.Errorf("saved %q", saved)
	}
}

func TestSymlinkInPackageCacheIsNotFollowed(t *testing.T) {
	m := newMachine(t, files{"/etc/private": "secret", savedpaths.PackageCache + "/packages/.temporary": ""})
	must.OK(t, os.Symlink(m.Path("/etc/private"), m.Path(savedpaths.PackageCache+"/packages/0123")))
	if saved, err := collectFiles(t, m, new(Manifest)); err == nil || len(saved) > 0 {
		t.Errorf("got %v, and saved %q", err, saved)
	}
}
