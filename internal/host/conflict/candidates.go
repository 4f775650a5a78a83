// SPDX-License-Identifier: Apache-2.0

package conflict

import (
	"cmp"
	"path"
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/system/unitfile"
)

func alwaysActive() bool { return true }
func neverActive() bool  { return false }

// unitCandidates returns a candidate for each timer, path unit and service. A timer or path unit
// gets the commands of the service that it triggers, and that service is not listed separately.
func (s *scanner) unitCandidates() []candidate {
	enabled := s.enabledUnits()
	dirOf := map[string]string{}
	var order []string
	for _, dir := range unitfile.Folders {
		for _, name := range s.files.listDir(dir) {
			if dirOf[name] == "" && slices.Contains([]string{".timer", ".path", ".service"}, path.Ext(name)) {
				dirOf[name] = dir
				order = append(order, name)
			}
		}
	}
	isService := func(name string) bool { return path.Ext(name) == ".service" }
	// Process timers and path units first, so that the services that they trigger are not listed
	// again.
	order = slices.Concat(slices.DeleteFunc(slices.Clone(order), isService), order)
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
				isActive: func() bool { return enabled[name] != "" || s.isActive(dirOf[name], name) },
			})
		}
	}
	return candidates
}

// enabledUnits returns the names of the enabled units, keyed by the name of their unit file. An
// instance is also listed under the name of its template.
func (s *scanner) enabledUnits() map[string]string {
	enabled := map[string]string{}
	for _, dir := range unitfile.Folders {
		for _, name := range s.files.listDir(dir) {
			if slices.Contains([]string{".wants", ".requires", ".upholds"}, path.Ext(name)) {
				for _, unit := range s.files.listDir(dir + "/" + name) {
					template, _ := unitfile.Template(unit)
					enabled[unit] = unit
					enabled[template] = unit
				}
			}
		}
	}
	return enabled
}

// isActive reports whether systemd considers a unit active. It skips the query for a transient
// unit, which exists only while it is active.
func (s *scanner) isActive(dir, name string) bool {
	if dir == unitfile.TransientFolder {
		return true
	}
	if s.Active == nil {
		return false
	}
	active, err := s.Active(s.files.ctx, []string{name})
	s.files.recordError("query systemd for", name, err)
	return len(active) > 0
}

// triggeredService returns the name of the service that a timer or path unit starts.
func (s *scanner) triggeredService(dir, name string) string {
	for _, line := range s.files.readLines(dir + "/" + name) {
		if key, value, _ := strings.Cut(line.text, "="); strings.TrimSpace(key) == "Unit" {
			return strings.TrimSpace(value)
		}
	}
	return strings.TrimSuffix(name, path.Ext(name)) + ".service"
}

// execLines returns the Exec directives of a service and its drop-ins, including continuation
// lines.
func (s *scanner) execLines(dir, name string) []sourceLine {
	lines := slices.Clone(s.files.readLines(dir + "/" + name))
	for _, dir := range unitfile.Folders {
		for _, dropIn := range s.files.listDir(dir + "/" + name + ".d") {
			lines = append(lines, s.files.readLines(dir+"/"+name+".d/"+dropIn)...)
		}
	}
	inExec, continued := false, false
	return slices.DeleteFunc(lines, func(line sourceLine) bool {
		if !continued {
			inExec = strings.HasPrefix(line.text, "Exec")
		}
		continued = strings.HasSuffix(line.text, "\\")
		return !inExec
	})
}

// ignoredNamePattern matches the names of hidden and backup files, which cron and run-parts skip.
var ignoredNamePattern = regexp.MustCompile(`^[.#]|[~#]$|\.(?:bak|old|disabled|swp|rpm[a-z]+|dpkg-[a-z]+)$`)

// The directories that hold crontabs and periodic scripts.
var (
	crontabDirs    = []string{"/etc/cron.d", "/var/spool/cron/crontabs", "/var/spool/cron"}
	cronScriptDirs = []string{"/etc/cron.hourly", "/etc/cron.daily", "/etc/cron.weekly", "/etc/cron.monthly"}
)

// cronCandidates returns a candidate for each crontab line, and for each executable script in
// cronScriptDirs. For the crontabs of users other than root, the scripts that they run are not
// scanned.
func (s *scanner) cronCandidates() []candidate {
	var candidates []candidate
	for _, crontab := range append([]string{"/etc/crontab", "/etc/anacrontab"}, s.listFiles(crontabDirs)...) {
		depth := maxDepth
		if strings.HasPrefix(crontab, "/var/spool/") && path.Base(crontab) != "root" {
			depth = 0
		}
		for _, line := range s.files.readLines(crontab) {
			candidates = append(candidates, candidate{name: line.position(), lines: []sourceLine{line}, scheduled: true, depth: depth, isActive: alwaysActive})
		}
	}
	for _, script := range s.listFiles(cronScriptDirs) {
		if s.files.isExecutable(script) {
			candidates = append(candidates, candidate{name: script, lines: s.files.readLines(script), scheduled: true, depth: maxDepth, isActive: alwaysActive})
		}
	}
	return candidates
}

// listFiles returns the paths of the entries in dirs, except those that match ignoredNamePattern.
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

// scriptCandidates returns a candidate for each local script, because an operator may run the
// script manually. Scripts that a unit or cron job refers to are skipped later, by
// scanner.evaluate.
func (s *scanner) scriptCandidates() []candidate {
	var candidates []candidate
	for _, script := range s.localScripts {
		if path.Base(script) != "omen-agent" {
			candidates = append(candidates, candidate{name: script, lines: s.files.readLines(script), isActive: neverActive})
		}
	}
	return candidates
}
