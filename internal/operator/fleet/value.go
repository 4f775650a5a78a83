// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"errors"

	"github.com/BurntSushi/toml"
)

// value is one of the file, which knows its place.
type value struct {
	meta *toml.MetaData
	raw  toml.Primitive
}

// text is the value, if it is a text.
func (v value) text() (text string, ok bool) {
	return text, v.meta.PrimitiveDecode(v.raw, &text) == nil
}

// onOrOff is the value, if it is true or false.
func (v value) onOrOff() Switch {
	var on bool
	switch err := v.meta.PrimitiveDecode(v.raw, &on); {
	case err != nil:
		return Unsaid
	case on:
		return On
	}
	return Off
}

// texts is the value, if it is a list of texts or a single one.
func (v value) texts() (texts []string, ok bool) {
	if text, ok := v.text(); ok {
		return []string{text}, true
	}
	if v.meta.PrimitiveDecode(v.raw, &texts) != nil {
		return nil, false
	}
	return texts, true
}

// table is the value, if it is a table.
func (v value) table() (table map[string]value, ok bool) {
	var raw map[string]toml.Primitive
	if v.meta.PrimitiveDecode(v.raw, &raw) != nil || raw == nil { // which is how the library passes over a number
		return nil, false
	}
	return valuesOf(v.meta, raw), true
}

func valuesOf(meta *toml.MetaData, raw map[string]toml.Primitive) map[string]value {
	table := make(map[string]value, len(raw))
	for key, primitive := range raw {
		table[key] = value{meta, primitive}
	}
	return table
}

// refusing takes no value, and has the library say on which line it stands.
type refusing struct{}

// UnmarshalTOML refuses.
func (*refusing) UnmarshalTOML(any) error { return errors.New("refused") }

// line is where the value begins. A table that no line of its own opens begins with its
// first value.
func (v value) line() int {
	var at toml.ParseError
	if errors.As(v.meta.PrimitiveDecode(v.raw, new(refusing)), &at) && at.Position.Line > 0 {
		return at.Position.Line
	}
	first := 0
	table, _ := v.table()
	for _, inner := range table {
		if line := inner.line(); first == 0 || line > 0 && line < first {
			first = line
		}
	}
	return first
}
