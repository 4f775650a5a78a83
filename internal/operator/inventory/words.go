// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"funlab.casa/omen/internal/shared/program"
)

// programAliases are other common names of programs.
var programAliases = map[string]string{"apache2": "apache", "httpd": "apache", "postgres": "postgresql", "pgsql": "postgresql"}

const keylimeWord = "keylime"

// tokenize are the words and numbers of a text, in lower case.
func tokenize(text string) []string {
	return strings.FieldsFunc(strings.ToLower(text), func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) })
}

// findPrograms are the programs that a text names. Agent, tenant, verifier and registrar are
// common words: they count beside the word Keylime alone.
func findPrograms(text string) []string {
	tokens, programs := tokenize(text), []string{}
	for _, token := range tokens {
		if canonical, isAlias := programAliases[token]; isAlias {
			token = canonical
		}
		p, _ := program.Find(token)
		if program.IsBuiltIn(token) && (!p.Certificates[0].Keylime || slices.Contains(tokens, keylimeWord)) && !slices.Contains(programs, token) {
			programs = append(programs, token)
		}
	}
	return programs
}

// exactProgram is the program that a text names and says nothing else of; "" if there is none.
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

// quoteTruncated cuts and quotes a text of the list for an error.
func quoteTruncated(text string) string { return fmt.Sprintf("%.60q", text) }
