// SPDX-License-Identifier: Apache-2.0

// Package packagelist defines the list in which a host names its Debian packages. The tenant's host builds
// the host's runtime policy from those names, so the list holds no digest of a program. Start reading at
// [List]. This package does no I/O.
package packagelist

import (
	"cmp"
	"path"
	"strings"
	"time"
)

// Format counts the extensions of the text. An earlier controller rejects a list with a heading that it does not
// know, so a host leaves out List.Kernel and List.UserJobs until an answer has named this format.
const Format = 2

// Limits of a list.
const (
	MaxLines      = 5000      // lines of the text, including its headings
	MaxSize       = 256 << 10 // bytes of the text
	MaxStrays     = 200       // length of List.Strays
	MaxPathLength = 1024      // bytes of a path

	maxWordLength = 128
	// maxBuilds limits the incoming files of one version. The tenant's host reads that version's digests for each.
	maxBuilds = 4
)

// List is a host's own account of its packages. The order of each field's elements has no meaning.
type List struct {
	// Time is when the host made the list. It gives a retry a new digest, so that the host cannot mistake
	// an earlier refusal for its answer.
	Time time.Time
	// Ready is set once apt on the host waits for answers, and is not running. Only then may the controller
	// assign the host's policy for the first time.
	Ready bool
	// Partial is set if Installed omits the versions that Incoming replaces, because the list would be too long.
	Partial bool
	// Kernel is the release of the running kernel. If it is empty, the host's policy has all of its kernels.
	Kernel string

	Installed   []Package
	ConfigFiles []Package // removed but not purged, so that their files in /etc and their postrm remain
	Incoming    []File    // about to be installed, or newer than the installed version and in apt's cache
	Diversions  []Diversion

	// UserJobs are the first executables that only the crontabs of other users than root run. They cause a note,
	// because no such user may hold back the host's policy.
	UserJobs []string

	// Strays are the paths of programs that no package owns, or that differ from their package.
	Strays     []string
	MoreStrays bool // whether the host has further stray programs for a later list
}

// Package identifies one version of a binary package.
type Package struct {
	Name         string `json:"name"`
	Architecture string `json:"architecture"` // or its variant, such as Ubuntu's amd64v3, as in the names of apt's files
	Version      string `json:"version"`
}

// File is a package file on the host.
type File struct {
	Package
	SHA256 string // in hex; only ever compared with a signed index or with an operator's addition
}

// Diversion is an entry of dpkg-divert: dpkg installs the file From at To, unless it belongs to the package By.
// A host also names a copy of a package's program in this way, as a local diversion.
type Diversion struct {
	From, To string
	By       string // empty for a local diversion
}

// String returns the name, the architecture and the version, separated by spaces.
func (p Package) String() string { return p.Name + " " + p.Architecture + " " + p.Version }

// Compare orders packages by their fields as strings. It is not dpkg's order of versions.
func (p Package) Compare(other Package) int {
	return cmp.Or(cmp.Compare(p.Name, other.Name), cmp.Compare(p.Architecture, other.Architecture), cmp.Compare(p.Version, other.Version))
}

const (
	digits       = "0123456789"
	lowerOrDigit = "abcdefghijklmnopqrstuvwxyz" + digits
	alphanumeric = "ABCDEFGHIJKLMNOPQRSTUVWXYZ" + lowerOrDigit
)

// IsValid reports whether a list may name the package. No field of a valid package has a space or a slash,
// or starts with punctuation.
func (p Package) IsValid() bool {
	return validName(p.Name) && isWord(p.Architecture, lowerOrDigit, "-") && isWord(p.Version, alphanumeric, ".+:~_-")
}

// IsValid reports whether a list may name the file.
func (f File) IsValid() bool {
	return f.Package.IsValid() && len(f.SHA256) == 64 && isWord(f.SHA256, digits+"abcdef", "")
}

// IsValid reports whether a list may name the diversion.
func (d Diversion) IsValid() bool {
	return ValidPath(d.From) && ValidPath(d.To) && (d.By == "" || validName(d.By))
}

// maxDivertedPathLength limits the only text that a host can put into its policy. The verifier parses that
// policy for each quote, so a large policy would delay all hosts.
const maxDivertedPathLength = 160

// IsCompact reports whether a policy may get the new path, which must be short and have no character that JSON escapes.
func (d Diversion) IsCompact() bool {
	isEscaped := func(r rune) bool { return r < ' ' || r > '~' || strings.ContainsRune(`"\<>&`, r) }
	return len(d.To) <= maxDivertedPathLength && !strings.ContainsFunc(d.To, isEscaped)
}

// ValidPath reports whether a list may name the path, which must be absolute and clean. A valid path can
// contain control characters.
func ValidPath(name string) bool {
	return len(name) <= MaxPathLength && path.IsAbs(name) && path.Clean(name) == name && !strings.Contains(name, "\x00")
}

// ValidKernel reports whether a list may name the release of a kernel.
func ValidKernel(release string) bool { return isWord(release, alphanumeric, ".+~_-") }

// validName also accepts an underscore, which Debian's policy forbids but dpkg installs.
func validName(name string) bool { return isWord(name, lowerOrDigit, "+._-") }

// isWord reports whether word starts with one of letters, and consists of letters and punctuation.
func isWord(word, letters, punctuation string) bool {
	if word == "" || len(word) > maxWordLength {
		return false
	}
	return strings.Contains(letters, word[:1]) && strings.Trim(word, letters+punctuation) == ""
}
