// SPDX-License-Identifier: Apache-2.0

package config

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/BurntSushi/toml"
)

func syntaxError(path string, err error) error {
	if p, is := errors.AsType[toml.ParseError](err); is {
		return &Error{File: path, Line: p.Position.Line, Err: errors.New(p.Message),
			Hint: "correct this line; the format is TOML"}
	}
	if found := wrongType.FindStringSubmatch(err.Error()); found != nil {
		line, _ := strconv.Atoi(found[1]) //nolint:errcheck // they are digits
		return &Error{File: path, Line: line, Err: fmt.Errorf("%s must be %s", found[2], cmp.Or(typeNames[found[3]], "another type")),
			Hint: "correct this value; the format is TOML"}
	}
	return &Error{File: path, Err: err, Hint: "correct this value; the format is TOML"}
}

// wrongType is how the library says that a value has another type than its key.
var wrongType = regexp.MustCompile(`^toml: line ([0-9]+) \(last key "(?:.*\.)?(.+)"\): incompatible types: .* destination has type (\w+)`)

// typeNames describe the types of keys in messages.
var typeNames = map[string]string{"string": "text in quotes", "slice": `a list, such as ["a", "b"]`, "boolean": "true or false", "integer": "a number"}

func unknownKey(path string, text []byte, key toml.Key) error {
	return &Error{File: path, Line: locateKey(text, key), Err: fmt.Errorf("unknown key %q", key.String()),
		Hint: "remove the line or correct the name; man agent.toml lists the keys"}
}

// NoUnit is the fault that the unit of a certificate, by its number, does not exist.
func (c *Config) NoUnit(certificate int) error {
	return c.errorOf(in("certificate.service", certificate)("unit", "install the program, or name another unit; systemctl list-unit-files --type=service lists them",
		"unit %s does not exist", c.Certificates[certificate].Service.Unit))
}

// place names a key of the file: its table, which one of the tables of that
// name, and the key.
type place struct {
	table string
	index int
	key   string
}

var (
	tableLine = regexp.MustCompile(`^\s*\[{1,2}\s*([A-Za-z0-9_.]+)\s*\]{1,2}`)
	keyLine   = regexp.MustCompile(`^\s*"?([A-Za-z0-9_-]+)"?\s*=`)
)

// places returns what each line of a text sets; a header has no key. It reads lines, not TOML: only
// line numbers in messages depend on it.
func places(text []byte) (all []place) {
	current, count := place{}, map[string]int{}
	for line := range strings.Lines(string(text)) {
		at := place{index: -1}
		if m := tableLine.FindStringSubmatch(line); m != nil {
			root, _, _ := strings.Cut(m[1], ".")
			count[m[1]]++
			current = place{table: m[1], index: count[root] - 1}
			at = current
		} else if m := keyLine.FindStringSubmatch(line); m != nil {
			at = place{current.table, current.index, m[1]}
		}
		all = append(all, at)
	}
	return all
}

// locate returns the line that sets a key, else that of its table, else that of the table above,
// else 0.
func locate(text []byte, p place) (line int, set bool) {
	all := places(text)
	root, _, _ := strings.Cut(p.table, ".")
	lineOf := func(table, key string) int { return slices.Index(all, place{table, p.index, key}) + 1 }
	line = lineOf(p.table, p.key)
	return cmp.Or(line, lineOf(p.table, ""), lineOf(root, "")), line > 0
}

// locateKey gives the first line that sets an undecoded key.
func locateKey(text []byte, key toml.Key) int {
	return 1 + slices.IndexFunc(places(text), func(p place) bool { return strings.Trim(p.table+"."+p.key, ".") == key.String() })
}

// errorOf adds file and line to a fault. If agent.toml does not set the key, they are those of the
// program's data file.
func (c *Config) errorOf(f *fault) error {
	if elsewhere, is := errors.AsType[*Error](f.err); is {
		return elsewhere
	}
	line, set := locate(c.text, f.at)
	e := &Error{File: c.path, Line: line, Err: f.err, Hint: f.hint}
	root, below, _ := strings.Cut(f.at.table, ".")
	if set || root != "certificate" || f.at.index >= len(c.Certificates) {
		return e
	}
	if p := c.Certificates[f.at.index].program; p != nil && p.File != "" {
		if line, _ := locate(p.Text, place{below, 0, f.at.key}); line > 0 {
			e.File, e.Line = p.File, line
		}
	}
	return e
}
