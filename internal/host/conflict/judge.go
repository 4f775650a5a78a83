// SPDX-License-Identifier: Apache-2.0

package conflict

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
)

// What a script should not have. A value that is taken from elsewhere is no token.
var (
	tokenPattern    = regexp.MustCompile("(?:((?:BAO|VAULT)_TOKEN)[ \t]*=|(X-Vault-Token):)[ \t]*[\"']?[^\\s\"'$`]")
	insecurePattern = regexp.MustCompile("((?:BAO|VAULT)_SKIP_VERIFY)[ \t]*=[ \t]*[\"']?(?i:1|t|true|yes)\\b|(-tls-skip-verify)\\b")
	filePattern     = regexp.MustCompile(`/[A-Za-z0-9@%_+.,:/-]+`)
	// agentCommandPattern is a command of omen-agent, renewal one that renews.
	agentCommandPattern = regexp.MustCompile(`(?:^|[ \t/="'])omen-agent(?:[ \t]|$)`)
	renewCommandPattern = regexp.MustCompile(`\bomen-agent\b[^|;&\n]*[ \t]["']?(?:renew|run)\b`)
)

// How far scripts are followed.
const (
	maxDepth   = 2  // a script that starts a script
	maxScripts = 64 // of one unit or line
)

// candidate is what starts something by itself, or could.
type candidate struct {
	name        string       // a unit; a file of cron, with the line; a script
	lines       []sourceLine // the commands
	scheduled   bool         // started by the clock: to name the folder is enough
	depth       int          // how far its scripts are followed
	isActive    func() bool  // it is switched on
	disableHint string       // how to switch it off
}

// evaluate looks for our folders, and for requests for certificates, in what is started.
func (s *scanner) evaluate(c candidate) (Rival, bool) {
	job := Rival{Name: c.name, Disable: c.disableHint}
	if s.referenced[c.name] {
		return job, false // told already, or harmless
	}
	dirMatch, mountMatch, mentionsKeylime := "", "", false
	for _, line := range s.expandScripts(c.lines, c.depth) {
		if runsOnlyAgent(line.text) {
			continue
		}
		if dir := firstGroup(s.dirPattern, line.text); dir != "" && dirMatch == "" {
			dirMatch = line.position() + " names " + dir
		}
		if mount := firstGroup(s.mountPattern, line.text); mount != "" && mountMatch == "" {
			mountMatch = line.position() + " asks " + mount + " for certificates"
		}
		mentionsKeylime = mentionsKeylime || strings.Contains(strings.ToLower(line.text), "keylime")
		job.warnIfMatch(line, tokenPattern, "%s holds a token (%s): revoke it")
		job.warnIfMatch(line, insecurePattern, "%s trusts whatever server answers (%s)")
	}
	job.Reason = strings.Trim(dirMatch+", "+mountMatch, ", ")
	if mountMatch != "" && (dirMatch != "" || mentionsKeylime) || c.scheduled && dirMatch != "" {
		job.Active = c.isActive()
		return job, true
	}
	return job, false
}

// warnIfMatch tells what else stands in a line, by its name.
func (j *Rival) warnIfMatch(line sourceLine, pattern *regexp.Regexp, format string) {
	if name := firstGroup(pattern, line.text); name != "" {
		j.Remarks = append(j.Remarks, fmt.Sprintf(format, line.position(), name))
	}
}

func firstGroup(pattern *regexp.Regexp, text string) string {
	match := pattern.FindStringSubmatch(text)
	return strings.Join(match[min(1, len(match)):], "")
}

// runsOnlyAgent reports that a line starts omen-agent and nothing else.
func runsOnlyAgent(text string) bool {
	return agentCommandPattern.MatchString(text) && !strings.ContainsAny(text, ";|&<>`$")
}

// expandScripts adds the lines of the scripts that lines name, so deep.
func (s *scanner) expandScripts(lines []sourceLine, depth int) []sourceLine {
	all := slices.Clone(lines)
	visited := map[string]bool{}
	for ; depth > 0 && len(lines) > 0; depth-- {
		var next []sourceLine
		for _, line := range lines {
			for _, file := range s.referencedFiles(line.text) {
				if !visited[file] && len(visited) < maxScripts && file != line.file {
					visited[file] = true
					next = append(next, s.files.readLines(file)...)
				}
			}
		}
		all, lines = append(all, next...), next
	}
	return all
}

// referencedFiles lists the files that a line names, and the scripts that it may mean by a name
// alone. Keys lie in our folders, and omen-agent is no rival.
func (s *scanner) referencedFiles(text string) []string {
	var paths []string
	for _, file := range filePattern.FindAllString(text, maxScripts) {
		if file = path.Clean(file); path.Base(file) != "omen-agent" && !s.dirPattern.MatchString(file) {
			paths = append(paths, file)
		}
	}
	for _, file := range s.localScripts {
		if slices.Contains(strings.Fields(text), path.Base(file)) {
			paths = append(paths, file)
		}
	}
	for _, file := range paths {
		s.referenced[file] = true
	}
	return paths
}
