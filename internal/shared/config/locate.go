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

	"funlab.casa/omen/internal/util/safetoml"
)

func syntaxError(path string, err error) error {
	if limitErr, ok := errors.AsType[*safetoml.Error](err); ok {
		return &Error{File: path, Line: limitErr.Line, Err: errors.New(limitErr.Message), Hint: limitErr.Hint}
	}
	if parseErr, ok := errors.AsType[toml.ParseError](err); ok {
		return &Error{File: path, Line: parseErr.Position.Line, Err: errors.New(parseErr.Message),
			Hint: "correct this line; the format is TOML"}
	}
	if match := wrongTypePattern.FindStringSubmatch(err.Error()); match != nil {
		line, _ := strconv.Atoi(match[1]) //nolint:errcheck // the pattern matches only digits
		return &Error{File: path, Line: line, Err: fmt.Errorf("%s must be %s", match[2], cmp.Or(typeNames[match[3]], "another type")),
			Hint: "correct this value; the format is TOML"}
	}
	return &Error{File: path, Err: err, Hint: "correct this value; the format is TOML"}
}

// wrongTypePattern matches the TOML library's error message for a value of the wrong type. It
// captures the line number, the key and the expected type.
var wrongTypePattern = regexp.MustCompile(`^toml: line ([0-9]+) \(last key "(?:.*\.)?(.+)"\): incompatible types: .* destination has type (\w+)`)

// typeNames maps the TOML library's type names to descriptions for error messages.
var typeNames = map[string]string{"string": "a string in quotes", "slice": `a list, such as ["a", "b"]`, "boolean": "true or false", "integer": "a number"}

func unknownKeyError(path string, text []byte, key toml.Key) error {
	return &Error{File: path, Line: locateKey(text, key), Err: fmt.Errorf("unknown key %q", key.String()),
		Hint: `remove the line or correct the name. To list the keys, run "man agent.toml"`}
}

// MissingUnitError returns an *Error stating that the systemd unit of the certificate at certIndex
// does not exist.
func (c *Config) MissingUnitError(certIndex int) error {
	return c.withLocation(newErrorFunc("certificate.service", certIndex)("unit", `install the program, or name another unit. To list the units, run "systemctl list-unit-files --type=service"`,
		"unit %s does not exist", c.Certificates[certIndex].Service.Unit))
}

// A position identifies a key in a TOML file. For an array of tables such as [[certificate]], index
// selects the element.
type position struct {
	table string
	index int
	key   string
}

var (
	tableLinePattern = regexp.MustCompile(`^\s*\[{1,2}\s*([A-Za-z0-9_.-]+)\s*\]{1,2}`)
	keyLinePattern   = regexp.MustCompile(`^\s*"?([A-Za-z0-9_-]+)"?\s*=`)
)

// positionsByLine returns, for each line of text, the table and key that the line defines. A table
// header has an empty key.
//
// The function uses regular expressions instead of a TOML parser. That is good enough, because the
// result only affects line numbers in error messages.
func positionsByLine(text []byte) (positions []position) {
	current := position{}
	count := map[string]int{}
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

// locate returns the number of the line that sets the key at pos. If no line sets the key, found is
// false, and line is the header of the key's table, or else the header of the parent table, or else
// 0.
func locate(text []byte, pos position) (line int, found bool) {
	positions := positionsByLine(text)
	root, _, _ := strings.Cut(pos.table, ".")
	lineOf := func(table, key string) int { return slices.Index(positions, position{table, pos.index, key}) + 1 }
	line = lineOf(pos.table, pos.key)
	return cmp.Or(line, lineOf(pos.table, ""), lineOf(root, "")), line > 0
}

// locateKey returns the number of the first line that sets an undecoded key, or 0 if no line
// matches.
func locateKey(text []byte, key toml.Key) int {
	return 1 + slices.IndexFunc(positionsByLine(text), func(p position) bool { return strings.Trim(p.table+"."+p.key, ".") == key.String() })
}

// withLocation converts a validation error to an *Error with a file name and line number. If the
// value came from a custom profile file and not from agent.toml, the location points into the
// profile file.
func (c *Config) withLocation(verr *validationError) error {
	if configErr, ok := errors.AsType[*Error](verr.err); ok {
		return configErr
	}
	line, found := locate(c.text, verr.pos)
	e := &Error{File: c.path, Line: line, Err: verr.err, Hint: verr.hint}
	root, subtable, _ := strings.Cut(verr.pos.table, ".")
	if found || root != "certificate" || verr.pos.index >= len(c.Certificates) {
		return e
	}
	cert := &c.Certificates[verr.pos.index]
	if p := cert.program; p != nil && p.File == c.path {
		key := slices.DeleteFunc(toml.Key{"profile", cert.programName, subtable, verr.pos.key}, func(part string) bool { return part == "" })
		e.Line = cmp.Or(locateKey(c.text, key), e.Line)
	} else if p != nil && p.File != "" {
		if line, _ := locate(p.Text, position{subtable, 0, verr.pos.key}); line > 0 {
			e.File = p.File
			e.Line = line
		}
	}
	return e
}
