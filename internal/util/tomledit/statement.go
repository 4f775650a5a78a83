// SPDX-License-Identifier: Apache-2.0

package tomledit

import (
	"maps"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/internal/util/safetoml"
)

// A statement is an assignment, a comment or a blank line.
type statement struct {
	text   string
	prefix string   // the text up to and including the equals sign
	key    []string // nil unless the statement is an assignment
	value  any
}

func parseStatement(text string, decoded map[string]any) *statement {
	s := &statement{text: text}
	for i, token := range safetoml.Tokens(text) {
		if token != "=" {
			continue
		}
		meta, _ := toml.Decode(text[:i]+"= 0", new(map[string]any)) // the whole statement is valid
		s.prefix = text[:i+1]
		s.key = meta.Keys()[0]
		s.value = decoded
		for _, name := range s.key {
			table, _ := s.value.(map[string]any)
			s.value = table[name]
		}
		break
	}
	return s
}

// inlineArray returns the tables of a statement such as secret = [{name = "a"}].
func (s *statement) inlineArray() (tables []map[string]any, isArray bool) {
	items, isList := s.value.([]any)
	for _, item := range items {
		if table, isTable := item.(map[string]any); isTable {
			tables = append(tables, table)
		}
	}
	return tables, isList && len(s.key) == 1 && len(tables) == len(items)
}

// commentsOf returns the comments in a statement or header.
func commentsOf(text string) (comments []string) {
	for _, token := range safetoml.Tokens(text) {
		if token[0] == '#' {
			comments = append(comments, token)
		}
	}
	return comments
}

func (d *Document) commentLines(comments []string) (lines []*statement) {
	for _, comment := range comments {
		lines = append(lines, &statement{text: comment + d.newline})
	}
	return lines
}

// assignments returns a statement with a dotted key for each leaf of value.
func (d *Document) assignments(key []string, value any) (statements []*statement) {
	for _, leaf := range Leaves(key, value) {
		s := &statement{prefix: toml.Key(leaf.Path).String() + " =", key: leaf.Path, value: leaf.Value}
		s.text = s.prefix + " " + Encode(s.value) + d.newline
		statements = append(statements, s)
	}
	return statements
}

// rewrite puts an assignment on one line, which ends with the last comment. The others go above it.
func (d *Document) rewrite(b *block, s *statement, comments []string) {
	s.text = s.prefix + " " + Encode(s.value)
	if last := len(comments) - 1; last >= 0 {
		s.text += " " + comments[last]
		b.replace(s, append(d.commentLines(comments[:last]), s)...)
	}
	s.text += d.newline
	d.isEdited = true
}

// Encode formats a value on one line. It returns "" for an array of tables. Hosts store values in this
// format, so it must not change.
func Encode(value any) string {
	text, err := toml.Marshal(map[string]any{"v": value})
	encoded, isValue := strings.CutPrefix(strings.TrimSuffix(string(text), "\n"), "v = ")
	if err != nil || !isValue {
		return ""
	}
	return encoded
}

// Decode reverses [Encode]. It returns nil for any other text.
func Decode(encoded string) any {
	var values map[string]any
	_, _ = toml.Decode("v = "+encoded, &values) // invalid TOML yields no values
	return values["v"]
}

// A Leaf is a value that is not a table.
type Leaf struct {
	Path  []string
	Value any
}

// Leaves returns the leaves at and below a decoded value, which is at path.
func Leaves(path []string, value any) (leaves []Leaf) {
	table, isTable := value.(map[string]any)
	if !isTable {
		return []Leaf{{path, value}}
	}
	for _, name := range slices.Sorted(maps.Keys(table)) {
		leaves = append(leaves, Leaves(append(slices.Clip(path), name), table[name])...)
	}
	return leaves
}
