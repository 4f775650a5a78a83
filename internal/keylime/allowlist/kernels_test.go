// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestOnlyModulesOfOtherKernelsAreSkipped(t *testing.T) {
	want := listOf("/boot/vmlinuz-6.1", "/usr/lib/modules/6.1/vmlinuz", "/usr/lib/modules/6.1/a.kobo", "/opt/6.1/a.ko", "/usr/lib/modules/6.2/kernel/a.ko.xz")
	list := want.Union(listOf("/usr/lib/modules/6.1/kernel/a.ko.zst", "/usr/lib/modules/6.1/b.ko"))
	kept, skipped, releases := LinesForKernels(list.Encode(), []string{"6.2"})
	if !maps.Equal(must.Get(DecodeList(kept))(t), want) || skipped != 2 || !slices.Equal(releases, []string{"6.1", "6.2"}) {
		t.Errorf("skipped %d of the kernels %q, and kept:\n%s", skipped, releases, kept)
	}
}

func TestReleasesAreOrderedByTheirNumbers(t *testing.T) {
	ordered := []string{"6.1.0-9-amd64", "6.1.0-31-amd64", "6.12.9+deb13-amd64", "6.12.124+deb13-amd64", "6.12.124+deb13-amd64-x", "7.3-amd64"}
	for i, a := range ordered {
		for j, b := range ordered {
			if got := CompareReleases(a, b); (got < 0) != (i < j) || (got == 0) != (i == j) {
				t.Errorf("%s and %s: got %d", a, b, got)
			}
		}
	}
}

func FuzzLoggedKernels(f *testing.F) {
	f.Add("10 00 ima-sig sha256:01 /usr/lib/modules/6.1/kernel/a.ko.xz \n10 00 ima-ng sha256:01 /usr/lib/modules/6.10/a.ko")
	f.Fuzz(func(t *testing.T, log string) {
		releases := LoggedKernels(log)
		for _, release := range releases {
			if !strings.Contains(log, "/modules/"+release+"/") || CompareReleases(release, releases[0]) != -CompareReleases(releases[0], release) {
				t.Errorf("got %q", releases)
			}
		}
	})
}
