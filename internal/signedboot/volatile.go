// SPDX-License-Identifier: Apache-2.0

package signedboot

import (
	"regexp"
	"slices"
	"strings"
)

// A VolatileOption is a kernel option that the system itself is certain to change. Its fields contain
// no text from a host.
type VolatileOption struct {
	Name string
	Fix  string // what the operator must do before the policy can record the command line

	pattern string // has a wildcard if the option changes at every update
}

func volatileOptions() []VolatileOption {
	const report = ` and run "omen-agent report" on it`
	recurring := func(name, pattern string) VolatileOption {
		return VolatileOption{name, `add "` + pattern + `" to the host's boot_options, which leaves the choice of its image unchecked`, pattern}
	}
	return []VolatileOption{
		{"root", `the host must first boot with a regenerated GRUB configuration; see "Kernel options that always change" in the manual (boot-policy.md)`, "root=LABEL=cloudimg-rootfs"},
		{"ignition.firstboot", "reboot the host" + report, "ignition.firstboot"},
		recurring("ostree", "ostree=*"),
		recurring("rootflags", "rootflags=subvol=*.snapshots/*"),
	}
}

// FindVolatile returns an option of the boot that will change, although s does not allow that. It
// returns nil if there is no such option.
func (s Settings) FindVolatile(f *Facts) *VolatileOption {
	commandLines := strings.Join(f.CommandLines, " ")
	for _, v := range volatileOptions() {
		allowed := Settings{Options: slices.Clone(s.Options)}
		if strings.Contains(v.pattern, "*") { // an exact value would not cover the next update
			allowed.Options = slices.DeleteFunc(allowed.Options, func(option string) bool { return !strings.Contains(option, "*") })
		}
		if slices.ContainsFunc(allowed.optionFilter()(commandLines), v.matcher()) {
			return &v
		}
	}
	return nil
}

func (v VolatileOption) matcher() func(option string) bool {
	return regexp.MustCompile("^" + optionExpression(v.pattern) + "$").MatchString
}

// volatilePatterns returns the patterns of the volatile options among options. Unlike the options
// themselves, the patterns also cover the next update.
func volatilePatterns(options []string) (patterns []string) {
	for _, v := range volatileOptions() {
		if slices.ContainsFunc(options, v.matcher()) {
			patterns = append(patterns, v.pattern)
		}
	}
	return patterns
}
