// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"funlab.casa/omen/internal/shared/program"
)

const keylimeWord = "keylime"

// tokenize splits text into lower-case runs of letters and digits.
func tokenize(text string) []string {
	return strings.FieldsFunc(strings.ToLower(text), func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) })
}

// findPrograms returns the built-in programs that text mentions. The names "agent", "tenant",
// "verifier" and "registrar" are also ordinary words, so they count only if text contains
// "keylime".
func findPrograms(text string) []string {
	tokens := tokenize(text)
	programs := []string{}
	for _, token := range tokens {
		if canonical, isAlias := program.Aliases[token]; isAlias {
			token = canonical
		}
		p, _ := program.Find(token)
		if program.IsBuiltIn(token) && (!p.Certificates[0].Keylime || slices.Contains(tokens, keylimeWord)) && !slices.Contains(programs, token) {
			programs = append(programs, token)
		}
	}
	return programs
}

// exactProgram returns the program that text names, or "" if text names no single program or
// contains any unrelated word.
func exactProgram(text string) string {
	programs := findPrograms(text)
	if len(programs) != 1 {
		return ""
	}
	for _, token := range tokenize(text) {
		if token != keylimeWord && len(findPrograms(keylimeWord+" "+token)) == 0 {
			return ""
		}
	}
	return programs[0]
}

// quoteTruncated quotes up to 60 characters of text for an error message.
func quoteTruncated(text string) string { return fmt.Sprintf("%.60q", text) }
