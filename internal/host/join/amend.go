// SPDX-License-Identifier: Apache-2.0

package join

import (
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"
)

// applyEdits returns agent.toml with our tables. Keys of ours with another value are replaced, new
// tables come at the end, and all other text stays. If a table is not written as [table] with
// key = value, the result is not TOML: it is loaded before it is installed.
func applyEdits(text string, edits ...tableEdit) string {
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	if text == "" {
		lines = nil
	}
	for _, edit := range edits {
		lines = edit.apply(lines)
	}
	return strings.Join(lines, "\n") + "\n"
}

func (e tableEdit) apply(lines []string) []string {
	from, to := e.find(lines)
	switch {
	case e.remove:
		return removeTable(lines, from, to)
	case from == to && !slices.ContainsFunc(e.keys, func(k keyEdit) bool { return k.value != "" }):
		return lines
	case from == to:
		lines = e.appendHeader(lines)
		from, to = len(lines)-1, len(lines)
	}
	s := section(slices.Clone(lines[from:to]))
	for _, k := range e.keys {
		s = s.apply(k)
	}
	return slices.Replace(lines, from, to, s...)
}

// removeTable removes a table, and the empty line before it. Comments at its end are the next table's.
func removeTable(lines []string, from, to int) []string {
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

var tableLinePattern = regexp.MustCompile(`^\s*\[{1,2}\s*([A-Za-z0-9_-]+)\s*\]{1,2}\s*(#.*)?$`)

// find returns the range of the table's lines, with its subtables. It is empty if there are none.
func (e tableEdit) find(lines []string) (from, to int) {
	for from, line := range lines {
		if header := tableLinePattern.FindStringSubmatch(line); header == nil || header[1] != e.name {
			continue
		}
		for to = from + 1; to < len(lines) && !tableLinePattern.MatchString(lines[to]); {
			to++
		}
		_, _, value := section(lines[from:to]).find(e.idKey)
		if id, _ := value.(string); e.idKey == "" || slices.Contains(e.idValues, id) {
			return from, to
		}
	}
	return 0, 0
}

// appendHeader adds the table's header, after an empty line.
func (e tableEdit) appendHeader(lines []string) []string {
	if len(lines) > 0 && strings.TrimSpace(lines[len(lines)-1]) != "" {
		lines = append(lines, "")
	}
	if e.idKey != "" {
		return append(lines, "[["+e.name+"]]")
	}
	return append(lines, "["+e.name+"]")
}

// A section is the lines of one table, beginning with its header.
type section []string

// apply sets a key. A certificate keeps the name that it has.
func (s section) apply(k keyEdit) section {
	encoded, _ := toml.Marshal(map[string]any{k.name: k.value}) // texts and lists of them always have a form
	line := strings.TrimSuffix(string(encoded), "\n")
	switch from, to, current := s.find(k.name); {
	case k.value == "":
		return slices.Delete(s, from, to)
	case current == nil:
		return slices.Insert(s, s.insertionIndex(), line)
	case k.name != "name" && !reflect.DeepEqual(current, decodeValue(line, k.name)):
		return slices.Replace(s, from, to, line)
	}
	return s
}

// insertionIndex returns the place for a new key: before the first subtable, or before empty last lines.
func (s section) insertionIndex() (end int) {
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
			if value = decodeValue(strings.Join(s[from:to], "\n"), key); value != nil {
				return from, to, value
			}
		}
	}
	return 0, 0, nil
}

// decodeValue returns the value of a key in a piece of TOML, or nil.
func decodeValue(text, key string) any {
	var values map[string]any
	_, _ = toml.Decode(text, &values) // an invalid text has no values
	return values[key]
}
