// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"cmp"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/internal/shared/packagelist"
)

// These limits in bytes leave most of a list to the packages.
const (
	maxStraysSize   = packagelist.MaxSize / 8
	maxUserJobsSize = 2 << 10
)

// covers reports whether a policy for the list allows everything that current names.
func covers(list, current packagelist.List) bool {
	named := slices.Clone(list.Installed)
	for _, f := range list.Incoming {
		named = append(named, f.Package)
	}
	return current.Kernel == list.Kernel &&
		isSubset(current.Installed, named) &&
		isSubset(current.ConfigFiles, slices.Concat(named, list.ConfigFiles)) &&
		isSubset(current.Diversions, list.Diversions) &&
		isSubset(current.Incoming, list.Incoming)
}

func isSubset[T comparable](part, whole []T) bool {
	set := map[T]bool{}
	for _, element := range whole {
		set[element] = true
	}
	return !slices.ContainsFunc(part, func(element T) bool { return !set[element] })
}

// isSame reports whether two lists differ only in their time.
func isSame(a, b packagelist.List) bool {
	a.Time = b.Time
	return a.String() == b.String()
}

func fits(list packagelist.List) bool {
	list.Time = time.Unix(0, 1) // no time has a longer text
	_, err := packagelist.Parse(list.String())
	return err == nil
}

// withoutReplaced omits the installed versions of incoming packages, which halves the list of a release
// upgrade. Their programs stay in the policy, and the daemon names them again if the upgrade fails.
func withoutReplaced(list packagelist.List) packagelist.List {
	list.Partial = true
	list.Installed = slices.DeleteFunc(slices.Clone(list.Installed), func(p packagelist.Package) bool {
		return slices.ContainsFunc(list.Incoming, func(f packagelist.File) bool { return f.Name == p.Name && f.Architecture == p.Architecture })
	})
	return list
}

// sampleUserJobs returns the first paths that fit a small part of a list.
func sampleUserJobs(paths []string) (sample []string) {
	size := 0
	for _, name := range paths {
		size += len(strconv.QuoteToASCII(name))
		if size <= maxUserJobsSize && packagelist.ValidPath(name) {
			sample = append(sample, name)
		}
	}
	return sample
}

// sampleStrays returns as many paths as a list can hold, and reports whether a further list is needed. It
// prefers /etc, and then one path from each directory in turn, so that the first answer shows the most causes.
func sampleStrays(paths []string) (sample []string, hasMore bool) {
	paths = slices.DeleteFunc(slices.Clone(paths), func(name string) bool { return !packagelist.ValidPath(name) })
	rank := map[string]int{} // a path's position in its directory; zero in /etc
	seen := map[string]int{} // by directory
	for _, name := range paths {
		if !strings.HasPrefix(name, "/etc/") {
			seen[path.Dir(name)]++
			rank[name] = seen[path.Dir(name)]
		}
	}
	size := 0
	byRank := func(a, b string) int { return cmp.Compare(rank[a], rank[b]) }
	for _, name := range slices.SortedStableFunc(slices.Values(paths), byRank) {
		size += len(name)
		if len(sample) == packagelist.MaxStrays || size > maxStraysSize {
			break
		}
		sample = append(sample, name)
	}
	return sample, len(sample) < len(paths)
}
