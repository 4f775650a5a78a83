// SPDX-License-Identifier: Apache-2.0

package clidoc

import (
	"regexp"

	"github.com/alecthomas/kong"

	"funlab.casa/omen/internal/util/errhint"
)

// A Suggester is a grammar that knows what users of other tools mean by a command or flag that it lacks.
// kong would suggest the closest spelling, which can be a command with another effect.
type Suggester interface {
	// Suggest returns a hint for an unknown word after a command, or "". command is "" for the program.
	Suggest(command, word string) string
}

var unknownWordPattern = regexp.MustCompile(`^(?:unexpected argument|unknown flag) ([^ ,]+)`)

// suggest returns an error with the grammar's hint in place of kong's suggestion, or nil if there is no hint.
func suggest(parser *kong.Kong, err *kong.ParseError) error {
	suggester, ok := parser.Model.Target.Addr().Interface().(Suggester)
	match := unknownWordPattern.FindStringSubmatch(err.Error())
	if !ok || match == nil {
		return nil
	}
	hint := suggester.Suggest(commandPath(err.Context.Selected()), match[1])
	if hint == "" {
		return nil
	}
	return errhint.Errorf(hint, "%s", match[0])
}
