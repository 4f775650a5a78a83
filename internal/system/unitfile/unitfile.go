// SPDX-License-Identifier: Apache-2.0

// Package unitfile parses systemd unit files (systemd.syntax(7)). It also defines their search path
// and the names of Omen's own units. Start with [Parse].
//
// Like systemd, the parser skips an invalid line without affecting other lines. The package never
// opens a file, queries systemd or interprets a setting.
package unitfile

import "strings"

// The names of omen-agent's units.
const (
	Agent  = "omen-agent.service"
	Unseal = "omen-agent-unseal.service"
)

// StateDir is the directory in which omen-agent's units keep their state.
const StateDir = "/var/lib/omen-agent"

// TransientFolder holds transient units, which disappear at reboot and cannot be disabled.
const TransientFolder = "/run/systemd/transient"

// Folders is systemd's search path for system units, in order of precedence (systemd.unit(5)). It
// omits the output directories of generators, whose units are derived from other files.
var Folders = []string{
	"/etc/systemd/system.control", "/run/systemd/system.control", TransientFolder,
	"/etc/systemd/system", "/etc/systemd/system.attached", "/run/systemd/system", "/run/systemd/system.attached",
	"/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system",
}

// A Setting is one assignment in a unit file.
type Setting struct{ Section, Key, Value string }

// Parse returns the settings in a unit file, with continuation lines joined.
func Parse(content string) []Setting {
	var settings []Setting
	section, pending := "", ""
	for line := range strings.Lines(content) {
		line = strings.TrimSpace(line)
		if strings.HasPrefix(line, "#") || strings.HasPrefix(line, ";") {
			continue
		}
		if prefix, continues := strings.CutSuffix(line, "\\"); continues {
			pending += prefix + " "
			continue
		}
		line = pending + line
		pending = ""
		if strings.HasPrefix(line, "[") {
			section = strings.Trim(line, "[]")
			continue
		}
		if key, value, found := strings.Cut(line, "="); found {
			settings = append(settings, Setting{section, strings.TrimSpace(key), strings.TrimSpace(value)})
		}
	}
	return settings
}

// Template splits an instance name such as "a@b.service" into its template file, "a@.service", and
// the value of %i, "b". It returns empty strings if name is not an instance.
func Template(name string) (file, instance string) {
	prefix, rest, found := strings.Cut(name, "@")
	dot := strings.LastIndex(rest, ".")
	if !found || dot < 1 {
		return "", ""
	}
	return prefix + "@" + rest[dot:], rest[:dot]
}
