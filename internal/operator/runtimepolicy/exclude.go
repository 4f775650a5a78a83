// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"funlab.casa/omen/internal/util/errhint"
)

// BootAggregate is the name of the first entry of a log, which differs between hosts and kernels.
const BootAggregate = "boot_aggregate"

// bootAggregate is the exclusion of [BootAggregate].
const bootAggregate = BootAggregate + "$"

// toolExcludes maps each tool that runs files under random names to their exclusion. Only root can
// write to these directories. The files in dist/ima make mkinitramfs and dracut use them.
var toolExcludes = map[string]string{
	"/usr/sbin/dpkg-preconfigure": `/var/cache/debconf/tmp\.ci/[^/]+\.config\.\w{6}$`,
	"/usr/sbin/mkinitramfs":       `/var/cache/mkinitramfs_\w{6}/scripts/[^/]+/[^/]+$`,
	"/usr/bin/dracut":             `/var/cache/dracut\.\w+/initramfs/`,
}

// publicPrefixes are the beginnings of names that every user can give to a program.
var publicPrefixes = []string{"/tmp/", "/var/tmp/", "/var/crash/", "/dev/shm/", "/dev/mqueue/", "/run/lock/", "/run/user/", "memfd:", "/memfd:"}

// neededExcludes returns the exclusions for the tools in the list.
func (l allowlist) neededExcludes() (patterns []string) {
	for e := range l {
		if pattern, ok := toolExcludes[e.path]; ok {
			patterns = append(patterns, pattern)
		}
	}
	slices.Sort(patterns)
	return slices.Compact(patterns)
}

// excludesFor returns the exclusions that a policy gains with the added files. A policy that
// [Create] did not make gains none, because its author has chosen what to exclude.
func (r rules) excludesFor(added allowlist) []string {
	if !slices.Contains(r.excludes, bootAggregate) {
		return nil
	}
	return added.neededExcludes()
}

// checkExclude rejects a pattern that could let every user run any program.
func checkExclude(pattern string) error {
	// keylime-policy reads one pattern per line, and trims it.
	if strings.ContainsFunc(pattern, unicode.IsSpace) || strings.ContainsFunc(pattern, unicode.IsControl) {
		return errhint.Errorf(`write "_" for a space, as the IMA log does`, "the exclusion %q contains white space or a control character", pattern)
	}
	compiled, err := regexp.Compile(strings.TrimPrefix(pattern, "^"))
	if err != nil {
		return fmt.Errorf("the exclusion %q: %w", pattern, err)
	}
	prefix, _ := compiled.LiteralPrefix()
	for _, public := range publicPrefixes {
		if strings.HasPrefix(prefix, public) || strings.HasPrefix(public, prefix) {
			return errhint.Errorf("start each exclusion with the full path of a directory that only one trusted account can write to",
				"the exclusion %q may match in %s, where every user can create programs", pattern, public)
		}
	}
	return nil
}
