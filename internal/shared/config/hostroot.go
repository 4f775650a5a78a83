// SPDX-License-Identifier: Apache-2.0

package config

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/util/safefs"
)

// resolve selects among the profile's alternatives for the host whose file system is mounted at
// root, and returns the resulting settings. An empty root means the local host.
func (p *Program) resolve(root string) Certificate {
	h := hostRoot(root)
	c := Certificate{Files: p.Files.Files, Service: p.Service.Service}
	c.Key = h.pick(p.Key, acceptAny)
	c.Files.Folder = h.pick(slices.Concat(p.Files.Directory, p.Files.Folder), func(dir string) bool { return h.exists(filepath.Dir(dir)) })
	c.Files.Owner = h.pick(p.Files.Owner, h.hasUser)
	c.Service.Unit = h.pick(p.Service.Unit, h.hasUnit)
	c.normalize()
	return c
}

// A hostRoot is the root directory of a host's file system. It is empty for the local host.
type hostRoot string

func acceptAny(string) bool { return true }

// pick returns the first candidate that applies to the host, or the last candidate if none applies.
// A candidate with a path condition applies if the condition is satisfied. Any other candidate
// applies if isPresent returns true.
func (h hostRoot) pick(candidates StringList, isPresent func(entry string) bool) string {
	for _, entry := range candidates {
		if expanded, hasCondition, satisfied := h.evalPathCondition(entry); satisfied && (hasCondition || isPresent(expanded)) {
			return expanded
		}
	}
	if len(candidates) == 0 {
		return ""
	}
	return candidates[len(candidates)-1]
}

// pathConditionPattern matches a path condition: an absolute path or glob pattern in braces.
var pathConditionPattern = regexp.MustCompile(`\{(/[^{}]*)\}`)

// evalPathCondition evaluates the optional path condition in entry. The condition is satisfied if
// exactly one path matches it. The braces are then replaced with the path elements that matched a
// wildcard, joined by hyphens. For example, "postgresql@{/etc/postgresql/*/*}.service" can become
// "postgresql@15-main.service". A result that contains such elements must be a valid unit name.
func (h hostRoot) evalPathCondition(entry string) (expanded string, hasCondition, satisfied bool) {
	condition := pathConditionPattern.FindStringSubmatch(entry)
	if condition == nil {
		return entry, false, true
	}
	root := strings.TrimSuffix(string(h), "/") // the condition begins with a slash
	matches, err := filepath.Glob(root + condition[1])
	if err != nil || len(matches) != 1 {
		return "", true, false
	}
	var wildcardParts []string
	parts := strings.Split(strings.TrimPrefix(matches[0], root), "/")
	for i, part := range strings.Split(condition[1], "/") {
		if strings.Contains(part, "*") {
			wildcardParts = append(wildcardParts, parts[i])
		}
	}
	expanded = strings.Replace(entry, condition[0], strings.Join(wildcardParts, "-"), 1)
	return expanded, true, len(wildcardParts) == 0 || unitNamePattern.MatchString(expanded)
}

func (h hostRoot) exists(path string) bool {
	_, err := os.Stat(string(h) + path)
	return err == nil
}

// hasUnit reports whether the host has a unit file for the named unit. For an instance of a
// template, the template's file also counts.
func (h hostRoot) hasUnit(name string) bool {
	normalizeUnit(&name)
	if slices.ContainsFunc(unitfile.Folders, func(dir string) bool { return h.exists(dir + "/" + name) }) {
		return true
	}
	template, _ := unitfile.Template(name)
	return template != "" && h.hasUnit(template)
}

// maxPasswdSize is the maximum size of /etc/passwd, in bytes.
const maxPasswdSize = 16 << 20

// hasUser reports whether the user in owner ("user" or "user:group") is listed in /etc/passwd.
// Checking that file is sufficient, because packages create their users there.
func (h hostRoot) hasUser(owner string) bool {
	text, err := safefs.ReadFile(string(h)+"/etc/passwd", maxPasswdSize)
	name, _, _ := strings.Cut(owner, ":")
	return err == nil && strings.Contains("\n"+string(text), "\n"+name+":")
}
