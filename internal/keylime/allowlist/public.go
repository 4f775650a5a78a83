// SPDX-License-Identifier: Apache-2.0

package allowlist

import "regexp"

// PublicPrefixes returns the beginnings of names that every user can give to a program.
func PublicPrefixes() []string {
	return []string{"/tmp/", "/var/tmp/", "/var/crash/", "/dev/shm/", "/dev/mqueue/", "/run/lock/", "/run/user/", "memfd:", "/memfd:"}
}

// PublicExclusion returns an exclusion under which every user can run any program, and the prefix where. If there
// is none, it returns an exclusion that Omen cannot evaluate, without a prefix. Otherwise it returns nothing.
func (p Policy) PublicExclusion() (pattern, prefix string) {
	const arbitraryName = "qzjxkvwh" // only an exclusion for any name matches it
	unknown := ""
	for _, pattern := range sortedSet(p.Excludes) {
		compiled, err := compileExclusion(pattern)
		if err != nil {
			unknown = pattern
			continue
		}
		for _, prefix := range PublicPrefixes() {
			isOpen := compiled.MatchString(prefix+arbitraryName) || compiled.MatchString(prefix+"1000/"+arbitraryName)
			if isOpen {
				return pattern, prefix
			}
		}
	}
	return unknown, ""
}

// compileExclusion anchors a pattern at the start of a path, as Keylime does.
func compileExclusion(pattern string) (*regexp.Regexp, error) {
	return regexp.Compile("^(?:" + pattern + ")")
}
