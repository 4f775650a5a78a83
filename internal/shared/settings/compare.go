// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"errors"
	"slices"
	"strings"
)

// Options control what [Compare] may remove or overwrite.
type Options struct {
	Prune func(Key) bool // whether to remove a key that the file no longer has; nil removes none
	Force bool           // whether to overwrite values that were set by hand
}

// ErrConflict means that a value was set by hand, and that fleet.toml has another value.
var ErrConflict = errors.New("a hand edit conflicts with fleet.toml")

// A Diff is the change that brings a host's settings in line with fleet.toml.
type Diff struct {
	Set       Set    // keys to add or change
	Remove    []Key  // keys to remove
	Unpruned  []Key  // keys that only pruning would remove
	Released  []Key  // edited keys that the file no longer has, which become the host's own
	Conflicts []Key  // keys that only [Options.Force] would overwrite
	Record    Record // the host's record after the change
}

// Compare computes the change from what was applied last, what the file wants, and what the host has.
func Compare(applied Record, wanted, current Set, o Options) Diff {
	diff := Diff{Set: Set{}, Record: Record{}}
	for _, k := range wanted.Keys() {
		diff.Record[k] = Applied{Values: []string{wanted[k]}}
		switch value, exists := current[k]; {
		case value == wanted[k]:
		case !exists || applied.wrote(k, value) || o.Force:
			diff.Set[k] = wanted[k]
		default:
			diff.Conflicts = append(diff.Conflicts, k)
		}
	}
	for _, k := range sortedKeys(applied) {
		mayPrune := o.Prune != nil && o.Prune(k)
		switch value, exists := current[k]; {
		case !exists || wanted[k] != "":
		case mayPrune && (applied.wrote(k, value) || o.Force):
			diff.Remove = append(diff.Remove, k)
		case applied.wrote(k, value):
			diff.Unpruned = append(diff.Unpruned, k)
			diff.Record[k] = Applied{Values: []string{value}, Unlisted: true}
		default:
			diff.Released = append(diff.Released, k)
		}
	}
	return diff
}

// Changes reports whether the diff sets or removes a key of a table, certificate, secret or profile.
func (d Diff) Changes(table, name string) bool {
	return slices.ContainsFunc(slices.Concat(d.Set.Keys(), d.Remove), func(k Key) bool { return k.Table == table && k.Name == name })
}

// JoinKeys returns the keys as a list for a message.
func JoinKeys(keys []Key) string {
	var names []string
	for _, k := range keys {
		names = append(names, k.String())
	}
	return strings.Join(names, ", ")
}
