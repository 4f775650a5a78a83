// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"regexp"
	"testing"

	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/util/buildinfo"
	"funlab.casa/omen/plugin"
)

// Once the changelog lists a release, the development version must be raised above it. Otherwise,
// builds of later commits would look older than that release.
func TestDevelopmentVersionIsNewest(t *testing.T) {
	releases := regexp.MustCompile(`(?m)^## (v\S+)`).FindAllStringSubmatch(readFile(t, "CHANGELOG.md"), -1)
	if len(releases) == 0 {
		t.Fatal("CHANGELOG.md lists no release")
	}
	for _, release := range releases {
		order, ok := planner.CompareVersions(buildinfo.Development, release[1])
		if !ok || order <= 0 {
			t.Errorf("%s is released: raise build.Development, which is %s", release[1], buildinfo.Development)
		}
	}
}

// The plugin must not import internal/util/buildinfo, so it has its own copy of the development
// version.
func TestPluginDefaultsToDevelopmentVersion(t *testing.T) {
	if plugin.Version != buildinfo.Development {
		t.Errorf("plugin.Version is %s, want %s", plugin.Version, buildinfo.Development)
	}
}
