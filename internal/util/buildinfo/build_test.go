// SPDX-License-Identifier: Apache-2.0

package buildinfo

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

func TestVersionPrefersLinkedVersion(t *testing.T) {
	if got := Version("v0.2.0"); got != "v0.2.0" {
		t.Errorf("got %s, want v0.2.0", got)
	}
}

func TestModuleVersionIsConverted(t *testing.T) {
	for module, want := range map[string]string{
		"v0.2.1":                               "v0.2.1",
		"v0.3.0-rc.1":                          "v0.3.0-rc.1",
		"v0.0.0-20261222061530-74e830d0abcd":   Development + ".20261222061530.0.g74e830d",
		"v0.2.1-0.20261222061530-74e830d0abcd": Development + ".20261222061530.0.g74e830d",
	} {
		if got := versionFromModule(module, ""); got != want {
			t.Errorf("module version %q: got %s, want %s", module, got, want)
		}
	}
}

func TestUncommittedBuildsGetDistinctVersions(t *testing.T) {
	first := filepath.Join(t.TempDir(), "first")
	second := filepath.Join(t.TempDir(), "second")
	for _, path := range []string{first, second} {
		if err := os.WriteFile(path, []byte(path), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	format := regexp.MustCompile(`^` + Development + `\.\d+\.0\.\w+\.\d+\.(dirty|nogit)$`)
	for _, module := range []string{"", "(devel)", "v0.2.1+dirty", "v0.0.0-20261222061530-74e830d0abcd+dirty"} {
		version := versionFromModule(module, first)
		if !format.MatchString(version) {
			t.Errorf("module version %q: %s is not a development version", module, version)
		}
		if version == versionFromModule(module, second) {
			t.Errorf("module version %q: two executables share the version %s", module, version)
		}
	}
}
