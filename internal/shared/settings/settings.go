// SPDX-License-Identifier: Apache-2.0

// Package settings carries the part of a host's agent.toml that fleet.toml describes. It does no I/O,
// and leaves the validation of values to package config.
//
// omen encodes a [Set] as a settings file, and "omen-agent join" merges that file into agent.toml with
// [Apply]. A comment on each merged line records its origin and a checksum of its value. So agent.toml
// remains the only file to replace or roll back, and [Inspect] can tell which lines were edited by hand.
package settings

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"
)

// MaxSize is the maximum size of a settings file in bytes.
const MaxSize = 64 << 10

// The tables that a host has several of.
const (
	Certificate = "certificate"
	Secret      = "secret"
	Profile     = "profile"
)

// HostTables lists the tables that a host has only once.
var HostTables = []string{"alarm", "metrics", "seal"}

// identityKeys determine what a certificate is for, and who issues it. Only OpenBao decides that.
var identityKeys = []string{"name", "profile", "usage", "common_name", "dns", "ip", "uri", "role", "path", "anchor"}

// Key identifies one setting.
type Key struct {
	Table string
	Name  string // a certificate's profile, or the name of a secret or profile
	Sub   string // subtable, such as "service"
	Field string
}

// String returns the key in TOML's dotted format.
func (k Key) String() string {
	return slices.DeleteFunc(toml.Key{k.Table, k.Name, k.Sub, k.Field}, func(part string) bool { return part == "" }).String()
}

// IsCommand reports whether omen-agent runs the key's value.
func (k Key) IsCommand() bool {
	return slices.Contains([]string{"command", "reload", "start"}, k.Field)
}

func hasName(table string) bool { return table == Certificate || table == Secret || table == Profile }

// Field names must be in lower case, because the TOML library would also accept "Anchor" for anchor.
var (
	fieldPattern = regexp.MustCompile(`^[a-z0-9_]{1,32}$`)
	namePattern  = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,63}$`)
)

// NewKey returns the key with the given parts, or an error if fleet.toml cannot set that key.
func NewKey(path ...string) (Key, error) {
	unknown := fmt.Errorf("unknown key %q", toml.Key(path).String())
	k := Key{Table: path[0]}
	rest := path[1:]
	if hasName(k.Table) && len(rest) > 0 && namePattern.MatchString(rest[0]) {
		k.Name, rest = rest[0], rest[1:]
	} else if !slices.Contains(HostTables, k.Table) {
		return k, unknown
	}
	if len(rest) == 2 && k.Name != "" && (rest[0] == "files" || rest[0] == "service") {
		k.Sub, rest = rest[0], rest[1:]
	}
	if len(rest) != 1 || !fieldPattern.MatchString(rest[0]) {
		return k, unknown
	}
	k.Field = rest[0]
	if k.Sub == "" && slices.Contains(identityKeys, k.Field) {
		return k, fmt.Errorf("%s cannot be set here, because it follows from the profile and its names", k.Field)
	}
	return k, nil
}

// Set maps keys to their values, each in the format of [EncodeValue].
type Set map[Key]string

// Keys returns the keys in a stable order.
func (s Set) Keys() []Key {
	return slices.SortedFunc(maps.Keys(s), func(a, b Key) int {
		return slices.Compare([]string{a.Table, a.Name, a.Sub, a.Field}, []string{b.Table, b.Name, b.Sub, b.Field})
	})
}

// Of returns the settings of one certificate, secret or profile.
func (s Set) Of(table, name string) Set {
	subset := maps.Clone(s)
	maps.DeleteFunc(subset, func(k Key, _ string) bool { return k.Table != table || k.Name != name })
	return subset
}

// String returns the settings file.
func (s Set) String() string {
	var text strings.Builder
	for _, k := range s.Keys() {
		text.WriteString(k.String() + " = " + s[k] + "\n")
	}
	return text.String()
}

// Digest returns the SHA-256 of the settings file, or "" if there are no settings.
func (s Set) Digest() string {
	if len(s) == 0 {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256([]byte(s.String())))
}

// EncodeValue formats a decoded TOML value on one line. It returns "" for an array of tables. Hosts
// store checksums of this format, so it must not change.
func EncodeValue(value any) string {
	text, err := toml.Marshal(map[string]any{"v": value})
	encoded, isValue := strings.CutPrefix(strings.TrimSuffix(string(text), "\n"), "v = ")
	if err != nil || !isValue {
		return ""
	}
	return encoded
}

// Parse reads a settings file. An empty file gives an empty set, which is not nil.
func Parse(text string) (Set, error) {
	if len(text) > MaxSize {
		return nil, fmt.Errorf("the settings are longer than %d bytes", MaxSize)
	}
	var tables map[string]any
	if _, err := toml.Decode(text, &tables); err != nil {
		return nil, err
	}
	s := Set{}
	for _, l := range leavesOf(nil, tables) {
		k, err := NewKey(l.path...)
		if err != nil {
			return nil, err
		}
		if s[k] = EncodeValue(l.value); s[k] == "" {
			return nil, fmt.Errorf("%s must not be a list of tables", k)
		}
	}
	return s, nil
}

// A leaf is a value that is not a table.
type leaf struct {
	path  []string
	value any
}

func leavesOf(path []string, value any) (leaves []leaf) {
	table, isTable := value.(map[string]any)
	if !isTable {
		return []leaf{{path, value}}
	}
	for _, name := range slices.Sorted(maps.Keys(table)) {
		leaves = append(leaves, leavesOf(append(slices.Clip(path), name), table[name])...)
	}
	return leaves
}
