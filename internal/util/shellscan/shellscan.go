// SPDX-License-Identifier: Apache-2.0

// Package shellscan lists the commands that a shell script names, without running it. Start with [Commands].
//
// The result is an estimate. It has the commands of every branch and function, and knows only the variables that
// the script sets to literal values. This package does no I/O.
package shellscan

import (
	"maps"
	"slices"
	"strings"
)

// Unknown takes the place of a part of a word that only a running shell could expand. No path has this byte.
const Unknown = "\x00"

const (
	// maxWordLength keeps a script from doubling a variable until memory runs out. No path is longer.
	maxWordLength = 4096
	// maxExpanded limits the bytes of all variables that a script expands. Further variables are unknown.
	maxExpanded = 1 << 20
	// maxDepth limits the nesting of command substitutions.
	maxDepth = 16

	nameCharacters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_"
)

// A Command is a program with its arguments, after the removal of quotes and redirections. It is never empty.
type Command []string

// Commands returns the simple commands of a script, in order. environment has the variables that are set at its start.
func Commands(script string, environment map[string]string) []Command {
	s := &scanner{rest: script, variables: map[string]string{}}
	maps.Copy(s.variables, environment)
	s.scanUntil(0)
	return s.commands
}

type scanner struct {
	rest      string // the text that is still unread
	variables map[string]string
	commands  []Command
	hereEnds  []string // the delimiters of the here-documents that start on the next line
	depth     int
	expanded  int // bytes so far
}

// scanUntil reads commands up to the byte that ends a command substitution, or to the end of the text.
func (s *scanner) scanUntil(end byte) {
	var words []string
	for s.rest != "" {
		switch c := s.rest[0]; {
		case c == end:
			s.skip(1)
			s.addCommand(words)
			return
		case strings.HasPrefix(s.rest, "\\\n"):
			s.skip(2)
		case c == ' ', c == '\t', c == '\r':
			s.skip(1)
		case c == '#':
			s.skip(indexOrEnd(s.rest, "\n"))
		case strings.IndexByte("\n;&|()", c) >= 0:
			s.skip(1)
			s.addCommand(words)
			words = nil
			if c == '\n' {
				s.skipHereDocuments()
			}
		case isRedirection(s.rest):
			s.skipRedirection(end)
		default:
			words = append(words, s.readWord(end))
		}
	}
	s.addCommand(words)
}

func (s *scanner) skip(count int) { s.rest = s.rest[min(count, len(s.rest)):] }

func indexOrEnd(text, separator string) int {
	before, _, _ := strings.Cut(text, separator)
	return len(before)
}

// addCommand leaves out the reserved words and the assignments that precede a program.
func (s *scanner) addCommand(words []string) {
	prefixes := []string{"if", "then", "elif", "else", "while", "until", "do", "!", "{", "export", "local", "readonly"}
	for ; len(words) > 0; words = words[1:] {
		name, value, hasValue := strings.Cut(words[0], "=")
		switch {
		case hasValue && isName(name):
			s.variables[name] = value
		case !slices.Contains(prefixes, words[0]):
			s.commands = append(s.commands, words)
			return
		}
	}
}

func isName(text string) bool { return text != "" && strings.TrimLeft(text, nameCharacters) == "" }

func isRedirection(text string) bool {
	text = strings.TrimLeft(text, "0123456789")
	return strings.HasPrefix(text, "<") || strings.HasPrefix(text, ">")
}

func (s *scanner) skipRedirection(end byte) {
	s.rest = strings.TrimLeft(s.rest, "0123456789")
	isHereDocument := strings.HasPrefix(s.rest, "<<") && !strings.HasPrefix(s.rest, "<<<")
	s.rest = strings.TrimLeft(s.rest, "<>&|-")
	s.rest = strings.TrimLeft(s.rest, " \t")
	target := s.readWord(end)
	if isHereDocument {
		s.hereEnds = append(s.hereEnds, target)
	}
}

func (s *scanner) skipHereDocuments() {
	for len(s.hereEnds) > 0 && s.rest != "" {
		var line string
		line, s.rest, _ = strings.Cut(s.rest, "\n")
		if strings.TrimSpace(line) == s.hereEnds[0] {
			s.hereEnds = s.hereEnds[1:]
		}
	}
}

// readWord reads up to the first delimiter outside of quotes.
func (s *scanner) readWord(end byte) string {
	var word strings.Builder
	isQuoted := false
	for s.rest != "" {
		c := s.rest[0]
		isDelimiter := c == end || strings.IndexByte(" \t\r\n;&|()<>", c) >= 0
		if isDelimiter && !isQuoted {
			break
		}
		if c == '"' {
			s.skip(1)
			isQuoted = !isQuoted
			continue
		}
		part := s.readPart(isQuoted)
		if word.Len() <= maxWordLength {
			word.WriteString(part)
		}
	}
	if word.Len() > maxWordLength {
		return Unknown
	}
	return word.String()
}

// readPart reads one byte, escape, expansion or text in single quotes, and returns its value.
func (s *scanner) readPart(isQuoted bool) (value string) {
	first := s.rest[:1]
	s.skip(1)
	switch {
	case first == `\` && s.rest != "":
		value = strings.TrimSuffix(s.rest[:1], "\n")
		s.skip(1)
		return value
	case first == "'" && !isQuoted:
		value, s.rest, _ = strings.Cut(s.rest, "'")
		return value
	case first == "`":
		return s.readSubstitution('`')
	case first == "$":
		return s.readExpansion()
	}
	return first
}

// readExpansion reads what follows a dollar sign.
func (s *scanner) readExpansion() string {
	var name string
	switch {
	case strings.HasPrefix(s.rest, "(("):
		_, s.rest, _ = strings.Cut(s.rest, "))")
	case strings.HasPrefix(s.rest, "("):
		s.skip(1)
		return s.readSubstitution(')')
	case strings.HasPrefix(s.rest, "{"):
		name, s.rest, _ = strings.Cut(s.rest[1:], "}")
	case strings.HasPrefix(s.rest, "#"): // which starts no comment here
		s.skip(1)
	default:
		rest := strings.TrimLeft(s.rest, nameCharacters)
		name = strings.TrimSuffix(s.rest, rest)
		s.rest = rest
	}
	name, fallback, hasFallback := strings.Cut(name, ":-")
	if value, isSet := s.variables[name]; isSet {
		if s.expanded += len(value); s.expanded > maxExpanded {
			return Unknown
		}
		return value
	}
	if hasFallback && !strings.ContainsAny(fallback, "$`\"'") {
		return fallback
	}
	return Unknown
}

func (s *scanner) readSubstitution(end byte) string {
	if s.depth < maxDepth {
		s.depth++
		s.scanUntil(end)
		s.depth--
	}
	return Unknown
}
