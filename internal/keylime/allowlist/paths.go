// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"maps"
	"path"
	"slices"
	"strings"
)

// A Layout describes the hosts that use a list. IMA resolves symlinks, and most distributions link /bin,
// /sbin and /lib into /usr.
type Layout int

const (
	// AnyUsr is for hosts with or without those symlinks. A file in /lib then needs two entries.
	AnyUsr Layout = iota
	// MergedUsr is for hosts with those symlinks.
	MergedUsr
)

// Paths returns the paths under which IMA may log a file from a package. The last is that of a merged /usr.
func (l Layout) Paths(name string) []string {
	name = path.Join("/", name)
	top, _, _ := strings.Cut(name[1:], "/")
	switch {
	case !slices.Contains([]string{"bin", "sbin", "lib", "lib32", "lib64", "libx32"}, top):
		return []string{name}
	case l == MergedUsr:
		return []string{"/usr" + name}
	}
	return []string{name, "/usr" + name}
}

// LoggedPath returns the name under which IMA logs a file on a host with a merged /usr.
func LoggedPath(name string) string { return escapeSpaces(MergedUsr.Paths(name)[0]) }

// escapeSpaces changes a name as the kernel does in the IMA log.
func escapeSpaces(name string) string { return strings.ReplaceAll(name, " ", "_") }

// dpkg runs maintainer scripts from newScriptsDir while it unpacks, and from scriptsDir afterwards.
const (
	newScriptsDir = "/var/lib/dpkg/tmp.ci/"
	scriptsDir    = "/var/lib/dpkg/info/"
)

// SurvivingLines returns the lines of an encoded list whose programs stay on a host until their package is purged,
// and the number of the other lines.
func SurvivingLines(list []byte) (kept []byte, skipped int) {
	return filterLines(list, survivesRemoval)
}

// filterLines also keeps a malformed line, so that [DecodeList] reports it.
func filterLines(list []byte, keep func(name string) bool) (kept []byte, skipped int) {
	for line := range strings.Lines(string(list)) {
		line, isComplete := strings.CutSuffix(line, "\n")
		_, name, hasName := strings.Cut(line, "  ")
		switch {
		case !isComplete:
			kept = append(kept, line...)
		case !hasName || keep(name):
			kept = append(kept, line+"\n"...)
		default:
			skipped++
		}
	}
	return kept, skipped
}

// survivesRemoval includes /var, to which a package may copy the programs that its purge needs.
func survivesRemoval(name string) bool {
	if strings.HasPrefix(name, scriptsDir) || strings.HasPrefix(name, newScriptsDir) {
		return strings.HasPrefix(name, scriptsDir) && strings.HasSuffix(name, ".postrm")
	}
	return strings.HasPrefix(name, "/etc/") || strings.HasPrefix(name, "/var/")
}

const markerPrefix = "deb:"

// Marker returns the path of an entry that records that a policy has all programs of a .deb file. The
// entry's digest is that of the .deb file.
func Marker(name, architecture, version string) string {
	return markerPrefix + name + ":" + architecture + ":" + version
}

// IsMarker reports whether an entry's path is from [Marker].
func IsMarker(name string) bool { return strings.HasPrefix(name, markerPrefix) }

// WithoutMarkers returns a new list with only the entries that are programs.
func (l List) WithoutMarkers() List {
	programs := maps.Clone(l)
	maps.DeleteFunc(programs, func(e Entry, _ bool) bool { return IsMarker(e.Path) })
	return programs
}
