// SPDX-License-Identifier: Apache-2.0

package join

import (
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"
)

// amend returns agent.toml with our tables. Keys of ours with another value are replaced, new
// tables come at the end, and all other text stays. If a table is not written as [table] with
// key = value, the result is not TOML: it is loaded before it is installed.
func amend(text string, tables ...table) string {
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	if text == "" {
		lines = nil
	}
	for _, t := range tables {
		lines = t.amend(lines)
	}
	return strings.Join(lines, "\n") + "\n"
}

func (t table) amend(lines []string) []string {
	from, to := t.find(lines)
	switch {
	case t.gone:
		return without(lines, from, to)
	case from == to && !slices.ContainsFunc(t.keys, func(k key) bool { return k.value != "" }):
		return lines
	case from == to:
		lines = t.begin(lines)
		from, to = len(lines)-1, len(lines)
	}
	s := section(slices.Clone(lines[from:to]))
	for _, k := range t.keys {
		s = s.with(k)
	}
	return slices.Replace(lines, from, to, s...)
}

// without removes a table, and the empty line before it. Comments at its end are the next table's.
func without(lines []string, from, to int) []string {
	for ; to > from; to-- {
		if line := strings.TrimSpace(lines[to-1]); line != "" && line[0] != '#' {
			break
		}
	}
	if from > 0 && strings.TrimSpace(lines[from-1]) == "" {
		from--
	}
	return slices.Delete(lines, from, to)
}

var tableLine = regexp.MustCompile(`^\s*\[{1,2}\s*([A-Za-z0-9_-]+)\s*\]{1,2}\s*(#.*)?$`)

// find returns the range of the table's lines, with its subtables. It is empty if there are none.
func (t table) find(lines []string) (from, to int) {
	for from, line := range lines {
		if header := tableLine.FindStringSubmatch(line); header == nil || header[1] != t.name {
			continue
		}
		for to = from + 1; to < len(lines) && !tableLine.MatchString(lines[to]); {
			to++
		}
		_, _, value := section(lines[from:to]).find(t.by)
		if text, _ := value.(string); t.by == "" || slices.Contains(t.among, text) {
			return from, to
		}
	}
	return 0, 0
}

// begin adds the table's header, after an empty line.
func (t table) begin(lines []string) []string {
	if len(lines) > 0 && strings.TrimSpace(lines[len(lines)-1]) != "" {
		lines = append(lines, "")
	}
	if t.by != "" {
		return append(lines, "[["+t.name+"]]")
	}
	return append(lines, "["+t.name+"]")
}

// A section is the lines of one table, beginning with its header.
type section []string

// with sets a key. A certificate keeps the name that it has.
func (s section) with(k key) section {
	encoded, _ := toml.Marshal(map[string]any{k.name: k.value}) // texts and lists of them always have a form
	line := strings.TrimSuffix(string(encoded), "\n")
	switch from, to, there := s.find(k.name); {
	case k.value == "":
		return slices.Delete(s, from, to)
	case there == nil:
		return slices.Insert(s, s.end(), line)
	case k.name != "name" && !reflect.DeepEqual(there, valueIn(line, k.name)):
		return slices.Replace(s, from, to, line)
	}
	return s
}

// end returns the place for a new key: before the first subtable, or before empty last lines.
func (s section) end() (end int) {
	for i, line := range s {
		if line = strings.TrimSpace(line); i > 0 && strings.HasPrefix(line, "[") {
			return i
		} else if line != "" {
			end = i + 1
		}
	}
	return end
}

// find returns the range of a key's lines, and its value. That is nil if the key is missing.
func (s section) find(key string) (from, to int, value any) {
	for from, line := range s {
		name, _, _ := strings.Cut(line, "=")
		for to = from + 1; strings.Trim(name, " \t\"") == key && to <= len(s); to++ { // an array can have many lines
			if value = valueIn(strings.Join(s[from:to], "\n"), key); value != nil {
				return from, to, value
			}
		}
	}
	return 0, 0, nil
}

// valueIn returns the value of a key in a piece of TOML, or nil.
func valueIn(text, key string) any {
	var values map[string]any
	_, _ = toml.Decode(text, &values) // an invalid text has no values
	return values[key]
}
