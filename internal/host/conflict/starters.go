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

// units are timers and paths with what their services start, and the other services.
func (l *look) units() []starter {
	wanted := l.wanted()
	where := map[string]string{}
	var order []string
	for _, folder := range unitfile.Folders {
		for _, name := range l.files.folder(folder) {
			if where[name] == "" && slices.Contains([]string{".timer", ".path", ".service"}, path.Ext(name)) {
				where[name], order = folder, append(order, name)
			}
		}
	}
	isService := func(name string) bool { return path.Ext(name) == ".service" }
	order = slices.Concat(slices.DeleteFunc(slices.Clone(order), isService), order) // what starts services comes first, and counts once
	var found []starter
	started := map[string]bool{unitfile.Agent: true, unitfile.Unseal: true}
	for _, name := range order {
		service := name
		if !isService(name) {
			service = l.starts(where[name], name)
		}
		if masked := len(l.files.lines(where[name]+"/"+name)) == 0; !masked && !started[service] {
			started[service] = true
			unit := cmp.Or(wanted[name], name)
			found = append(found, starter{
				name: unit, lines: l.commands(where[service], service), clock: service != name, depth: maxDepth,
				on: func() bool { return wanted[name] != "" || l.isActive(where[name], name) }, stop: howToStop(where[name], unit),
			})
		}
	}
	return found
}

// wanted are the units that are enabled, by their files: an instance has its template's.
func (l *look) wanted() map[string]string {
	all := map[string]string{}
	for _, folder := range unitfile.Folders {
		for _, name := range l.files.folder(folder) {
			if slices.Contains([]string{".wants", ".requires", ".upholds"}, path.Ext(name)) {
				for _, unit := range l.files.folder(folder + "/" + name) {
					template, _ := unitfile.Template(unit)
					all[unit], all[template] = unit, unit
				}
			}
		}
	}
	return all
}

// isActive asks systemd; a transient unit is there as long as it is active.
func (l *look) isActive(folder, name string) bool {
	if folder == unitfile.TransientFolder || l.Active == nil {
		return folder == unitfile.TransientFolder
	}
	active, err := l.Active(l.files.ctx, []string{name})
	l.files.note("ask systemd for", name, err)
	return len(active) > 0
}

func howToStop(folder, name string) string {
	if folder == unitfile.TransientFolder {
		return termsafe.Command("systemctl", "stop", name)
	}
	return termsafe.Command("systemctl", "disable", "--now", name)
}

// starts is the service that a timer or path starts.
func (l *look) starts(folder, name string) string {
	for _, one := range l.files.lines(folder + "/" + name) {
		if key, value, _ := strings.Cut(one.text, "="); strings.TrimSpace(key) == "Unit" {
			return strings.TrimSpace(value)
		}
	}
	return strings.TrimSuffix(name, path.Ext(name)) + ".service"
}

// commands are the lines of a service and its drop-ins that start something.
func (l *look) commands(folder, name string) []line {
	lines := slices.Clone(l.files.lines(folder + "/" + name))
	for _, folder := range unitfile.Folders {
		for _, drop := range l.files.folder(folder + "/" + name + ".d") {
			lines = append(lines, l.files.lines(folder+"/"+name+".d/"+drop)...)
		}
	}
	starts, goesOn := false, false
	return slices.DeleteFunc(lines, func(one line) bool {
		starts = goesOn && starts || !goesOn && strings.HasPrefix(one.text, "Exec")
		goesOn = strings.HasSuffix(one.text, "\\")
		return !starts
	})
}

// setAside are names of files that cron and run-parts pass over.
var setAside = regexp.MustCompile(`^[.#]|[~#]$|\.(?:bak|old|disabled|swp|rpm[a-z]+|dpkg-[a-z]+)$`)

// Where cron finds its tables, and its scripts.
var (
	cronTables  = []string{"/etc/cron.d", "/var/spool/cron/crontabs", "/var/spool/cron"}
	cronScripts = []string{"/etc/cron.hourly", "/etc/cron.daily", "/etc/cron.weekly", "/etc/cron.monthly"}
)

// cron is every line of its tables, and every script. What other users than root name is not
// read.
func (l *look) cron() []starter {
	var found []starter
	for _, table := range append([]string{"/etc/crontab", "/etc/anacrontab"}, l.inside(cronTables)...) {
		depth := maxDepth
		if strings.HasPrefix(table, "/var/spool/") && path.Base(table) != "root" {
			depth = 0
		}
		for _, one := range l.files.lines(table) {
			found = append(found, starter{name: one.place(), lines: []line{one}, clock: true, depth: depth, on: always, stop: "take the line out of " + table})
		}
	}
	for _, script := range l.inside(cronScripts) {
		if l.files.executable(script) {
			found = append(found, starter{name: script, lines: l.files.lines(script), clock: true, depth: maxDepth, on: always, stop: termsafe.Command("chmod", "a-x", script)})
		}
	}
	return found
}

// inside lists the files of folders that count.
func (l *look) inside(folders []string) []string {
	var found []string
	for _, folder := range folders {
		for _, name := range l.files.folder(folder) {
			if !setAside.MatchString(name) {
				found = append(found, folder+"/"+name)
			}
		}
	}
	return found
}

// left are scripts that nothing of the above starts: a person may.
func (l *look) left() []starter {
	var found []starter
	for _, script := range l.scripts {
		if path.Base(script) != "omen-agent" {
			found = append(found, starter{name: script, lines: l.files.lines(script), on: never, stop: termsafe.Command("rm", script)})
		}
	}
	return found
}
