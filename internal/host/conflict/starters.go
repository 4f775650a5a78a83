// SPDX-License-Identifier: Apache-2.0

package conflict

import (
	"cmp"
	"path"
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/install/unitfile"
	"funlab.casa/omen/internal/util/termsafe"
)

func always() bool { return true }
func never() bool  { return false }

// unitCandidates are timers and paths with what their services start, and the other services.
func (s *scanner) unitCandidates() []candidate {
	enabled := s.enabledUnits()
	dirOf := map[string]string{}
	var order []string
	for _, dir := range unitfile.Folders {
		for _, name := range s.files.listDir(dir) {
			if dirOf[name] == "" && slices.Contains([]string{".timer", ".path", ".service"}, path.Ext(name)) {
				dirOf[name], order = dir, append(order, name)
			}
		}
	}
	isService := func(name string) bool { return path.Ext(name) == ".service" }
	order = slices.Concat(slices.DeleteFunc(slices.Clone(order), isService), order) // what starts services comes first, and counts once
	var candidates []candidate
	seen := map[string]bool{unitfile.Agent: true, unitfile.Unseal: true}
	for _, name := range order {
		service := name
		if !isService(name) {
			service = s.triggeredService(dirOf[name], name)
		}
		if masked := len(s.files.readLines(dirOf[name]+"/"+name)) == 0; !masked && !seen[service] {
			seen[service] = true
			unit := cmp.Or(enabled[name], name)
			candidates = append(candidates, candidate{
				name: unit, lines: s.execLines(dirOf[service], service), scheduled: service != name, depth: maxDepth,
				isActive: func() bool { return enabled[name] != "" || s.isActive(dirOf[name], name) }, disableHint: disableCommand(dirOf[name], unit),
			})
		}
	}
	return candidates
}

// enabledUnits are the units that are enabled, by their files: an instance has its template's.
func (s *scanner) enabledUnits() map[string]string {
	enabled := map[string]string{}
	for _, dir := range unitfile.Folders {
		for _, name := range s.files.listDir(dir) {
			if slices.Contains([]string{".wants", ".requires", ".upholds"}, path.Ext(name)) {
				for _, unit := range s.files.listDir(dir + "/" + name) {
					template, _ := unitfile.Template(unit)
					enabled[unit], enabled[template] = unit, unit
				}
			}
		}
	}
	return enabled
}

// isActive asks systemd; a transient unit is there as long as it is active.
func (s *scanner) isActive(dir, name string) bool {
	if dir == unitfile.TransientFolder || s.Active == nil {
		return dir == unitfile.TransientFolder
	}
	active, err := s.Active(s.files.ctx, []string{name})
	s.files.recordError("ask systemd for", name, err)
	return len(active) > 0
}

func disableCommand(dir, name string) string {
	if dir == unitfile.TransientFolder {
		return termsafe.Command("systemctl", "stop", name)
	}
	return termsafe.Command("systemctl", "disable", "--now", name)
}

// triggeredService is the service that a timer or path starts.
func (s *scanner) triggeredService(dir, name string) string {
	for _, line := range s.files.readLines(dir + "/" + name) {
		if key, value, _ := strings.Cut(line.text, "="); strings.TrimSpace(key) == "Unit" {
			return strings.TrimSpace(value)
		}
	}
	return strings.TrimSuffix(name, path.Ext(name)) + ".service"
}

// execLines are the lines of a service and its drop-ins that start something.
func (s *scanner) execLines(dir, name string) []sourceLine {
	lines := slices.Clone(s.files.readLines(dir + "/" + name))
	for _, dir := range unitfile.Folders {
		for _, dropIn := range s.files.listDir(dir + "/" + name + ".d") {
			lines = append(lines, s.files.readLines(dir+"/"+name+".d/"+dropIn)...)
		}
	}
	inExec, continued := false, false
	return slices.DeleteFunc(lines, func(line sourceLine) bool {
		inExec = continued && inExec || !continued && strings.HasPrefix(line.text, "Exec")
		continued = strings.HasSuffix(line.text, "\\")
		return !inExec
	})
}

// ignoredNamePattern are names of files that cron and run-parts pass over.
var ignoredNamePattern = regexp.MustCompile(`^[.#]|[~#]$|\.(?:bak|old|disabled|swp|rpm[a-z]+|dpkg-[a-z]+)$`)

// Where cron finds its tables, and its scripts.
var (
	crontabDirs    = []string{"/etc/cron.d", "/var/spool/cron/crontabs", "/var/spool/cron"}
	cronScriptDirs = []string{"/etc/cron.hourly", "/etc/cron.daily", "/etc/cron.weekly", "/etc/cron.monthly"}
)

// cronCandidates is every line of its tables, and every script. What other users than root name is not
// read.
func (s *scanner) cronCandidates() []candidate {
	var candidates []candidate
	for _, crontab := range append([]string{"/etc/crontab", "/etc/anacrontab"}, s.listFiles(crontabDirs)...) {
		depth := maxDepth
		if strings.HasPrefix(crontab, "/var/spool/") && path.Base(crontab) != "root" {
			depth = 0
		}
		for _, line := range s.files.readLines(crontab) {
			candidates = append(candidates, candidate{name: line.position(), lines: []sourceLine{line}, scheduled: true, depth: depth, isActive: always, disableHint: "take the line out of " + crontab})
		}
	}
	for _, script := range s.listFiles(cronScriptDirs) {
		if s.files.isExecutable(script) {
			candidates = append(candidates, candidate{name: script, lines: s.files.readLines(script), scheduled: true, depth: maxDepth, isActive: always, disableHint: termsafe.Command("chmod", "a-x", script)})
		}
	}
	return candidates
}

// listFiles lists the files of folders that count.
func (s *scanner) listFiles(dirs []string) []string {
	var paths []string
	for _, dir := range dirs {
		for _, name := range s.files.listDir(dir) {
			if !ignoredNamePattern.MatchString(name) {
				paths = append(paths, dir+"/"+name)
			}
		}
	}
	return paths
}

// scriptCandidates are scripts that nothing of the above starts: a person may.
func (s *scanner) scriptCandidates() []candidate {
	var candidates []candidate
	for _, script := range s.localScripts {
		if path.Base(script) != "omen-agent" {
			candidates = append(candidates, candidate{name: script, lines: s.files.readLines(script), isActive: never, disableHint: termsafe.Command("rm", script)})
		}
	}
	return candidates
}
