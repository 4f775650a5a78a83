// SPDX-License-Identifier: Apache-2.0

// Package settings carries the part of a host's agent.toml that fleet.toml describes. It does no I/O,
// and leaves the validation of values to package config.
//
// omen encodes a [Set] as a settings file, and "omen-agent join" merges that file into agent.toml.
// Start with [Compare], which decides from three values what changes: the [Record] of what was applied
// last, the wanted settings, and the host's current settings.
package settings

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/internal/util/safetoml"
	"funlab.casa/omen/internal/util/tomledit"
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
func (k Key) String() string { return pathOf(k.Table, k.Name, k.Sub, k.Field).String() }

func pathOf(parts ...string) toml.Key {
	return slices.DeleteFunc(parts, func(part string) bool { return part == "" })
}

// ParseKey reverses [Key.String].
func ParseKey(text string) (Key, error) {
	set, err := Parse(text + " = 0")
	if err != nil || len(set) != 1 {
		return Key{}, fmt.Errorf("invalid key %q", text)
	}
	return set.Keys()[0], nil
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

// Set maps keys to their values, each in the format of [tomledit.Encode].
type Set map[Key]string

// Keys returns the keys in a stable order.
func (s Set) Keys() []Key { return sortedKeys(s) }

func sortedKeys[V any](m map[Key]V) []Key {
	return slices.SortedFunc(maps.Keys(m), func(a, b Key) int {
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

// Parse reads a settings file. An empty file gives an empty set, which is not nil.
func Parse(text string) (Set, error) {
	if len(text) > MaxSize {
		return nil, fmt.Errorf("the settings are longer than %d bytes", MaxSize)
	}
	var tables map[string]any
	if _, err := safetoml.Decode(text, &tables); err != nil {
		return nil, err
	}
	s := Set{}
	for _, l := range tomledit.Leaves(nil, tables) {
		k, err := NewKey(l.Path...)
		if err != nil {
			return nil, err
		}
		if s[k] = tomledit.Encode(l.Value); s[k] == "" {
			return nil, fmt.Errorf("%s must not be a list of tables", k)
		}
	}
	return s, nil
}
