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

// asString is the value, if it is a text.
func (v value) asString() (text string, ok bool) {
	return text, v.meta.PrimitiveDecode(v.raw, &text) == nil
}

// asSwitch is the value, if it is true or false.
func (v value) asSwitch() Switch {
	var on bool
	switch err := v.meta.PrimitiveDecode(v.raw, &on); {
	case err != nil:
		return Unsaid
	case on:
		return On
	}
	return Off
}

// asStrings is the value, if it is a list of texts or a single one.
func (v value) asStrings() (list []string, ok bool) {
	if text, ok := v.asString(); ok {
		return []string{text}, true
	}
	if v.meta.PrimitiveDecode(v.raw, &list) != nil {
		return nil, false
	}
	return list, true
}

// asTable is the value, if it is a table.
func (v value) asTable() (table map[string]value, ok bool) {
	var raw map[string]toml.Primitive
	if v.meta.PrimitiveDecode(v.raw, &raw) != nil || raw == nil { // which is how the library passes over a number
		return nil, false
	}
	return wrapValues(v.meta, raw), true
}

func wrapValues(meta *toml.MetaData, raw map[string]toml.Primitive) map[string]value {
	table := make(map[string]value, len(raw))
	for key, primitive := range raw {
		table[key] = value{meta, primitive}
	}
	return table
}

// failingUnmarshaler takes no value, and has the library say on which line it stands.
type failingUnmarshaler struct{}

// UnmarshalTOML refuses.
func (*failingUnmarshaler) UnmarshalTOML(any) error { return errors.New("refused") }

// line is where the value begins. A table that no line of its own opens begins with its
// first value.
func (v value) line() int {
	var parseErr toml.ParseError
	if errors.As(v.meta.PrimitiveDecode(v.raw, new(failingUnmarshaler)), &parseErr) && parseErr.Position.Line > 0 {
		return parseErr.Position.Line
	}
	firstLine := 0
	table, _ := v.asTable()
	for _, inner := range table {
		if line := inner.line(); firstLine == 0 || line > 0 && line < firstLine {
			firstLine = line
		}
	}
	return firstLine
}
