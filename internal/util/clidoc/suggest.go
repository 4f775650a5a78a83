// SPDX-License-Identifier: Apache-2.0

package clidoc

import (
	"errors"
	"regexp"
	"strings"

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

// suggest returns an error in place of kong's, or nil if kong's error is fine. The error has the grammar's
// hint, if there is one. It never suggests the opposite of the unknown word.
func suggest(parser *kong.Kong, err *kong.ParseError) error {
	match := unknownWordPattern.FindStringSubmatch(err.Error())
	if match == nil {
		return nil
	}
	message, word := match[0], match[1]
	if suggester, ok := parser.Model.Target.Addr().Interface().(Suggester); ok {
		if hint := suggester.Suggest(commandPath(err.Context.Selected()), word); hint != "" {
			return errhint.Errorf(hint, "%s", message)
		}
	}
	for _, suggestion := range suggestionPattern.FindAllStringSubmatch(strings.TrimPrefix(err.Error(), message), -1) {
		if isOpposite(word, suggestion[1]) {
			return errors.New(message)
		}
	}
	return nil
}

var (
	suggestionPattern = regexp.MustCompile(`"([^"]+)"`)
	// negationPattern matches the prefixes that reverse a word, and repetitionPattern those that keep its meaning.
	negationPattern   = regexp.MustCompile(`(^|-)(un|de|dis|no)-?`)
	repetitionPattern = regexp.MustCompile(`(^|-)(re|en)-?`)
)

// isOpposite reports whether one word is the negation of the other, as "uninstall" is of "install" and of
// "reinstall".
func isOpposite(a, b string) bool {
	negates := func(negative, positive string) bool {
		stem := negationPattern.ReplaceAllString(negative, "$1")
		return stem != negative && (stem == positive || stem == repetitionPattern.ReplaceAllString(positive, "$1"))
	}
	return negates(a, b) || negates(b, a)
}
