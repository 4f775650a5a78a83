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
	if parseErr, ok := errors.AsType[toml.ParseError](err); ok {
		return &Error{File: path, Line: parseErr.Position.Line, Err: errors.New(parseErr.Message),
			Hint: "correct this line; the format is TOML"}
	}
	if match := wrongTypePattern.FindStringSubmatch(err.Error()); match != nil {
		line, _ := strconv.Atoi(match[1]) //nolint:errcheck // they are digits
		return &Error{File: path, Line: line, Err: fmt.Errorf("%s must be %s", match[2], cmp.Or(typeNames[match[3]], "another type")),
			Hint: "correct this value; the format is TOML"}
	}
	return &Error{File: path, Err: err, Hint: "correct this value; the format is TOML"}
}

// wrongTypePattern is how the library says that a value has another type than its key.
var wrongTypePattern = regexp.MustCompile(`^toml: line ([0-9]+) \(last key "(?:.*\.)?(.+)"\): incompatible types: .* destination has type (\w+)`)

// typeNames describe the types of keys in messages.
var typeNames = map[string]string{"string": "text in quotes", "slice": `a list, such as ["a", "b"]`, "boolean": "true or false", "integer": "a number"}

func unknownKeyError(path string, text []byte, key toml.Key) error {
	return &Error{File: path, Line: locateKey(text, key), Err: fmt.Errorf("unknown key %q", key.String()),
		Hint: "remove the line or correct the name; man agent.toml lists the keys"}
}

// NoUnit is the fault that the unit of a certificate, by its number, does not exist.
func (c *Config) NoUnit(certIndex int) error {
	return c.withLocation(errorsIn("certificate.service", certIndex)("unit", "install the program, or name another unit; systemctl list-unit-files --type=service lists them",
		"unit %s does not exist", c.Certificates[certIndex].Service.Unit))
}

// position names a key of the file: its table, which one of the tables of that
// name, and the key.
type position struct {
	table string
	index int
	key   string
}

var (
	tableLinePattern = regexp.MustCompile(`^\s*\[{1,2}\s*([A-Za-z0-9_.]+)\s*\]{1,2}`)
	keyLinePattern   = regexp.MustCompile(`^\s*"?([A-Za-z0-9_-]+)"?\s*=`)
)

// positionsByLine returns what each line of a text sets; a header has no key. It reads lines, not TOML: only
// line numbers in messages depend on it.
func positionsByLine(text []byte) (positions []position) {
	current, count := position{}, map[string]int{}
	for line := range strings.Lines(string(text)) {
		pos := position{index: -1}
		if m := tableLinePattern.FindStringSubmatch(line); m != nil {
			root, _, _ := strings.Cut(m[1], ".")
			count[m[1]]++
			current = position{table: m[1], index: count[root] - 1}
			pos = current
		} else if m := keyLinePattern.FindStringSubmatch(line); m != nil {
			pos = position{current.table, current.index, m[1]}
		}
		positions = append(positions, pos)
	}
	return positions
}

// locate returns the line that sets a key, else that of its table, else that of the table above,
// else 0.
func locate(text []byte, pos position) (line int, found bool) {
	positions := positionsByLine(text)
	root, _, _ := strings.Cut(pos.table, ".")
	lineOf := func(table, key string) int { return slices.Index(positions, position{table, pos.index, key}) + 1 }
	line = lineOf(pos.table, pos.key)
	return cmp.Or(line, lineOf(pos.table, ""), lineOf(root, "")), line > 0
}

// locateKey gives the first line that sets an undecoded key.
func locateKey(text []byte, key toml.Key) int {
	return 1 + slices.IndexFunc(positionsByLine(text), func(p position) bool { return strings.Trim(p.table+"."+p.key, ".") == key.String() })
}

// withLocation adds file and line to a fault. If agent.toml does not set the key, they are those of the
// program's data file.
func (c *Config) withLocation(verr *validationError) error {
	if located, ok := errors.AsType[*Error](verr.err); ok {
		return located
	}
	line, found := locate(c.text, verr.pos)
	e := &Error{File: c.path, Line: line, Err: verr.err, Hint: verr.hint}
	root, subtable, _ := strings.Cut(verr.pos.table, ".")
	if found || root != "certificate" || verr.pos.index >= len(c.Certificates) {
		return e
	}
	if p := c.Certificates[verr.pos.index].program; p != nil && p.File != "" {
		if line, _ := locate(p.Text, position{subtable, 0, verr.pos.key}); line > 0 {
			e.File, e.Line = p.File, line
		}
	}
	return e
}
