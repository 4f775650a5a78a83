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
	// ourProgram is a command of omen-agent, renewal one that renews.
	ourProgram = regexp.MustCompile(`(?:^|[ \t/="'])omen-agent(?:[ \t]|$)`)
	renewal    = regexp.MustCompile(`\bomen-agent\b[^|;&\n]*[ \t]["']?(?:renew|run)\b`)
)

// How far scripts are followed.
const (
	maxDepth   = 2  // a script that starts a script
	maxScripts = 64 // of one unit or line
)

// starter is what starts something by itself, or could.
type starter struct {
	name  string      // a unit; a file of cron, with the line; a script
	lines []line      // the commands
	clock bool        // started by the clock: to name the folder is enough
	depth int         // how far its scripts are followed
	on    func() bool // it is switched on
	stop  string      // how to switch it off
}

// judge looks for our folders, and for requests for certificates, in what is started.
func (l *look) judge(s starter) (Rival, bool) {
	r := Rival{Name: s.name, Disable: s.stop}
	if l.started[s.name] {
		return r, false // told already, or harmless
	}
	names, asks, keylime := "", "", false
	for _, one := range l.reached(s.lines, s.depth) {
		if isOurs(one.text) {
			continue
		}
		if folder := firstGroup(l.folders, one.text); folder != "" && names == "" {
			names = one.place() + " names " + folder
		}
		if mount := firstGroup(l.mounts, one.text); mount != "" && asks == "" {
			asks = one.place() + " asks " + mount + " for certificates"
		}
		keylime = keylime || strings.Contains(strings.ToLower(one.text), "keylime")
		r.remark(one, tokenPattern, "%s holds a token (%s): revoke it")
		r.remark(one, insecurePattern, "%s trusts whatever server answers (%s)")
	}
	r.Reason = strings.Trim(names+", "+asks, ", ")
	if asks != "" && (names != "" || keylime) || s.clock && names != "" {
		r.Active = s.on()
		return r, true
	}
	return r, false
}

// remark tells what else stands in a line, by its name.
func (r *Rival) remark(one line, pattern *regexp.Regexp, format string) {
	if name := firstGroup(pattern, one.text); name != "" {
		r.Remarks = append(r.Remarks, fmt.Sprintf(format, one.place(), name))
	}
}

func firstGroup(pattern *regexp.Regexp, text string) string {
	match := pattern.FindStringSubmatch(text)
	return strings.Join(match[min(1, len(match)):], "")
}

// isOurs reports that a line starts omen-agent and nothing else.
func isOurs(text string) bool {
	return ourProgram.MatchString(text) && !strings.ContainsAny(text, ";|&<>`$")
}

// reached adds the lines of the scripts that lines name, so deep.
func (l *look) reached(lines []line, depth int) []line {
	all := slices.Clone(lines)
	known := map[string]bool{}
	for ; depth > 0 && len(lines) > 0; depth-- {
		var next []line
		for _, one := range lines {
			for _, file := range l.named(one.text) {
				if !known[file] && len(known) < maxScripts && file != one.file {
					known[file] = true
					next = append(next, l.files.lines(file)...)
				}
			}
		}
		all, lines = append(all, next...), next
	}
	return all
}

// named lists the files that a line names, and the scripts that it may mean by a name
// alone. Keys lie in our folders, and omen-agent is no rival.
func (l *look) named(text string) []string {
	var found []string
	for _, file := range filePattern.FindAllString(text, maxScripts) {
		if file = path.Clean(file); path.Base(file) != "omen-agent" && !l.folders.MatchString(file) {
			found = append(found, file)
		}
	}
	for _, file := range l.scripts {
		if slices.Contains(strings.Fields(text), path.Base(file)) {
			found = append(found, file)
		}
	}
	for _, file := range found {
		l.started[file] = true
	}
	return found
}
