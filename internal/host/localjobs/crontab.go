// SPDX-License-Identifier: Apache-2.0

package localjobs

import (
	"cmp"
	"maps"
	"regexp"
	"strings"
)

// The formats of a job's line. Each captures the user, which may be empty, and the command.
var (
	userFormat    = regexp.MustCompile(`^(?:@\w+\s+|(?:\S+\s+){5})()(.+)`)
	systemFormat  = regexp.MustCompile(`^(?:@\w+\s+|(?:\S+\s+){5})(\S+)\s+(.+)`)
	anacronFormat = regexp.MustCompile(`^(?:\S+\s+){3}()(.+)`)
)

var (
	assignmentPattern = regexp.MustCompile(`^(\w+)\s*=\s*["']?(.*?)["']?$`)
	// inputPattern matches what cron passes to the command as its input, and the character before that.
	inputPattern = regexp.MustCompile(`(^|[^\\])%.*`)
)

// searchCrontab searches jobs that run as owner, unless their lines name a user.
func (s *search) searchCrontab(text string, format *regexp.Regexp, owner string) {
	variables := map[string]string{}
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if fields := assignmentPattern.FindStringSubmatch(line); fields != nil {
			variables[fields[1]] = fields[2]
			continue
		}
		fields := format.FindStringSubmatch(line)
		if fields == nil || strings.HasPrefix(line, "#") || !s.spend(len(variables)) {
			continue
		}
		home := cmp.Or(variables["HOME"], s.homes[cmp.Or(fields[1], owner)], "/")
		sh := newShell(home, home)
		maps.Copy(sh.variables, variables)
		s.searchScript(inputPattern.ReplaceAllString(fields[2], "$1"), sh)
	}
}
