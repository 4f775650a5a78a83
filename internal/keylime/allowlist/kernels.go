// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"cmp"
	"path"
	"slices"
	"strings"
)

// A kernel's modules outnumber all other programs of a server, and only the running kernel can load its modules.
// A host's policy therefore leaves out those of its other kernels.

// ModuleRelease returns the release of the kernel that a module belongs to, as "uname -r" prints it. It returns ""
// if name is not the logged path of a module.
func ModuleRelease(name string) string {
	rest, isBelow := strings.CutPrefix(name, "/usr/lib/modules/")
	release, file, _ := strings.Cut(rest, "/")
	if !isBelow || !strings.Contains(path.Base(file)+".", ".ko.") {
		return ""
	}
	return release
}

// LinesForKernels returns the lines of an encoded list without the modules of other kernels than the given ones,
// and the number of those modules. It also returns the release of each kernel that has a module in the list.
func LinesForKernels(list []byte, kernels []string) (kept []byte, skipped int, releases []string) {
	isFound := map[string]bool{}
	kept, skipped = filterLines(list, func(name string) bool {
		release := ModuleRelease(name)
		if release != "" && !isFound[release] {
			isFound[release] = true
			releases = append(releases, strings.Clone(release)) // so that the result does not keep the list in memory
		}
		return release == "" || slices.Contains(kernels, release)
	})
	return kept, skipped, releases
}

// LoggedKernels returns the releases of the kernels whose modules an IMA log lists, up to a limit. A log has
// more than one only after kexec.
func LoggedKernels(log string) (releases []string) {
	const limit = 8
	for line := range strings.SplitSeq(log, "\n") {
		_, name, isModule := strings.Cut(line, " /usr/lib/modules/")
		if !isModule {
			continue
		}
		name, _, _ = strings.Cut(name, " ")
		release := ModuleRelease("/usr/lib/modules/" + name)
		if release != "" && len(releases) < limit && !slices.Contains(releases, release) {
			releases = append(releases, release)
		}
	}
	return releases
}

// CompareReleases orders the releases of kernels as a boot loader does, which compares numbers by their value.
func CompareReleases(a, b string) int {
	const digits = "0123456789"
	for a != "" && b != "" {
		restA, restB := strings.TrimLeft(a, digits), strings.TrimLeft(b, digits)
		numberA, numberB := strings.TrimSuffix(a, restA), strings.TrimSuffix(b, restB)
		if numberA == "" || numberB == "" {
			numberA, restA = a[:1], a[1:]
			numberB, restB = b[:1], b[1:]
		}
		if order := cmp.Or(cmp.Compare(len(numberA), len(numberB)), cmp.Compare(numberA, numberB)); order != 0 {
			return order
		}
		a, b = restA, restB
	}
	return cmp.Compare(a, b)
}
