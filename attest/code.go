// SPDX-License-Identifier: Apache-2.0

package attest

import (
	"regexp"
	"strings"
)

// Code is the short form of a TPM ID that a person reads at a machine and types for an
// operator: its first 20 hex digits, which are 80 bits.
type Code string

var codePattern = regexp.MustCompile(`^[0-9a-f]{20}$`)

// Code is that of a TPM.
func (id TPMID) Code() Code {
	digits := strings.TrimPrefix(string(id), "sha256-")
	return Code(digits[:min(len(digits), 20)])
}

// ParseCode takes a code as people type it: with capitals, dashes, blanks, or without.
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

// String is the code in groups of four.
func (c Code) String() string {
	var groups []string
	for rest := string(c); rest != ""; rest = rest[min(4, len(rest)):] {
		groups = append(groups, rest[:min(4, len(rest))])
	}
	return strings.Join(groups, "-")
}
