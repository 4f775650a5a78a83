// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/tomledit"
)

// Element returns the [[certificate]] with a profile, or the [[secret]] with a name. A certificate with
// its own names or role is the operator's, and does not count.
func Element(d *tomledit.Document, table, name string) (tomledit.Table, bool) {
	for _, e := range d.Elements(table) {
		if nameOf(table, e) == name {
			return e, true
		}
	}
	return tomledit.Table{}, false
}

func nameOf(table string, element tomledit.Table) (name string) {
	switch {
	case table == Secret:
		name, _ = element.Get("name").(string)
	case element.Get("common_name") == nil && element.Get("role") == nil:
		name, _ = element.Get("profile").(string)
	}
	return name
}

// locate returns the table that holds a key, and the key's path in that table.
func locate(d *tomledit.Document, k Key) (table tomledit.Table, path []string, exists bool) {
	if k.Table != Certificate && k.Table != Secret {
		return d.Root(), pathOf(k.Table, k.Name, k.Sub, k.Field), true
	}
	table, exists = Element(d, k.Table, k.Name)
	return table, pathOf(k.Sub, k.Field), exists
}

// Read returns all values in agent.toml that fleet.toml could set.
func Read(d *tomledit.Document) Set {
	set := Set{}
	set.addTable(d.Root())
	for _, table := range []string{Certificate, Secret} {
		for _, e := range d.Elements(table) {
			if first, _ := Element(d, table, nameOf(table, e)); first == e {
				set.addTable(e, table, nameOf(table, e))
			}
		}
	}
	return set
}

func (s Set) addTable(table tomledit.Table, prefix ...string) {
	for _, leaf := range table.Leaves() {
		if k, err := NewKey(slices.Concat(prefix, leaf.Path)...); err == nil {
			s[k] = tomledit.Encode(leaf.Value)
		}
	}
}

// Write sets and removes keys in agent.toml. Their certificates and secrets must already be in it.
func Write(d *tomledit.Document, set Set, remove []Key) error {
	for _, k := range set.Keys() {
		table, path, exists := locate(d, k)
		if !exists {
			return fmt.Errorf("cannot set %s: the host has no such %s from a join command", k, k.Table)
		}
		table.Set(path, tomledit.Decode(set[k]))
	}
	for _, k := range remove {
		if table, path, exists := locate(d, k); exists {
			table.Delete(path)
		}
	}
	return nil
}

// RemoveElement removes a certificate or secret from agent.toml. Values that were written by hand become
// comments, so that nothing is lost.
func RemoveElement(applied Record, table string, element tomledit.Table) {
	values := Set{}
	values.addTable(element, table, nameOf(table, element))
	for _, k := range values.Keys() {
		if !applied.wrote(k, values[k]) {
			element.Delete(pathOf(k.Sub, k.Field), fmt.Sprintf("# removed with its %s: %s = %s", table, k, values[k]))
		}
	}
	element.Remove()
}

// KeyAt returns the key that a line of a generated agent.toml sets. Lines are counted from 1.
func KeyAt(text string, line int) (Key, bool) {
	lines := slices.Collect(strings.Lines(text))
	readLines := func(count int) Set {
		d, err := tomledit.Parse(strings.Join(lines[:max(0, min(count, len(lines)))], ""))
		if err != nil {
			return nil
		}
		return Read(d)
	}
	earlier := readLines(line - 1)
	for k := range readLines(line) {
		if earlier[k] == "" {
			return k, true
		}
	}
	return Key{}, false
}
