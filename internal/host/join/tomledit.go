// SPDX-License-Identifier: Apache-2.0

package join

import (
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"
)

// applyEdits applies edits to the text of agent.toml and returns the result. It replaces keys whose
// value differs, appends new tables at the end, and preserves all other text, including comments.
//
// It understands only tables that are written as a [table] header followed by key = value lines.
// For other TOML syntax the result is not valid TOML, so callers must parse the result before they
// install it.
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

// removeTable deletes lines[from:to] and the blank line before them. It keeps trailing comments,
// because they belong to the next table.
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

// profileLinePattern matches the header of a profile, which is not a subtable of the preceding table.
var profileLinePattern = regexp.MustCompile(`^\s*\[\s*profile\.`)

// find returns the line range of the table that e applies to, including its subtables. The range is
// empty if the table does not exist.
func (e tableEdit) find(lines []string) (from, to int) {
	for from, line := range lines {
		if header := tableLinePattern.FindStringSubmatch(line); header == nil || header[1] != e.name {
			continue
		}
		to = from + 1
		for to < len(lines) && !tableLinePattern.MatchString(lines[to]) && !profileLinePattern.MatchString(lines[to]) {
			to++
		}
		_, _, value := section(lines[from:to]).find(e.idKey)
		if id, _ := value.(string); e.idKey == "" || slices.Contains(e.idValues, id) {
			return from, to
		}
	}
	return 0, 0
}

// appendHeader appends the table's header to lines, separated by a blank line.
func (e tableEdit) appendHeader(lines []string) []string {
	if len(lines) > 0 && strings.TrimSpace(lines[len(lines)-1]) != "" {
		lines = append(lines, "")
	}
	if e.idKey != "" {
		return append(lines, "[["+e.name+"]]")
	}
	return append(lines, "["+e.name+"]")
}

// A section holds the lines of one table, starting with its header.
type section []string

// apply sets or removes one key in the section. It never changes an existing "name" key, so a
// certificate keeps the name that the operator chose.
func (s section) apply(k keyEdit) section {
	encoded, _ := toml.Marshal(map[string]any{k.name: k.value}) // marshaling strings, lists and booleans cannot fail
	line := strings.TrimSuffix(string(encoded), "\n")
	from, to, current := s.find(k.name)
	switch {
	case k.value == "":
		return slices.Delete(s, from, to)
	case current == nil:
		return slices.Insert(s, s.insertionIndex(), line)
	case k.name != "name" && !reflect.DeepEqual(current, decodeValue(line, k.name)):
		return slices.Replace(s, from, to, line)
	}
	return s
}

// insertionIndex returns the index at which to insert a new key: before the first subtable, or else
// after the last non-blank line.
func (s section) insertionIndex() (end int) {
	for i, line := range s {
		line = strings.TrimSpace(line)
		if i > 0 && strings.HasPrefix(line, "[") {
			return i
		}
		if line != "" {
			end = i + 1
		}
	}
	return end
}

// find returns the line range and the value of key. The value is nil if the key is missing.
func (s section) find(key string) (from, to int, value any) {
	for from, line := range s {
		name, _, _ := strings.Cut(line, "=")
		if strings.Trim(name, " \t\"") != key {
			continue
		}
		for to = from + 1; to <= len(s); to++ { // an array can span several lines
			if value = decodeValue(strings.Join(s[from:to], "\n"), key); value != nil {
				return from, to, value
			}
		}
	}
	return 0, 0, nil
}

// decodeValue returns the value of key in a TOML fragment, or nil if the key is missing.
func decodeValue(text, key string) any {
	var values map[string]any
	_, _ = toml.Decode(text, &values) // invalid TOML yields no values
	return values[key]
}
