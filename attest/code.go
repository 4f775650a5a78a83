// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"regexp"
	"strings"
)

// Code is the short form of a TPM ID: its first 20 hex digits, or 80 bits. A user reads it from the
// host's screen and passes it to an operator.
type Code string

var codePattern = regexp.MustCompile(`^[0-9a-f]{20}$`)

// Code returns the short form of id.
func (id TPMID) Code() Code {
	digits := strings.TrimPrefix(string(id), "sha256-")
	return Code(digits[:min(len(digits), 20)])
}

// ParseCode parses a code that a user typed. It ignores case, dashes, spaces and tabs.
func ParseCode(text string) (Code, error) {
	if len(text) > 64 {
		return "", Refuse(RuleSize, "code has %d bytes", len(text))
	}
	digits := strings.ToLower(strings.Join(strings.FieldsFunc(text, func(r rune) bool { return r == '-' || r == ' ' || r == '\t' }), ""))
	if !codePattern.MatchString(digits) {
		return "", Refuse(RuleSyntax, "code must be 20 hex digits, such as 1b1d-66dd-576f-b066-f05f")
	}
	return Code(digits), nil
}

// String formats the code in dash-separated groups of four digits.
func (c Code) String() string {
	var groups []string
	for rest := string(c); rest != ""; rest = rest[min(4, len(rest)):] {
		groups = append(groups, rest[:min(4, len(rest))])
	}
	return strings.Join(groups, "-")
}
