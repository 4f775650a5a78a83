// SPDX-License-Identifier: Apache-2.0

package signedboot

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// MaxSettings is the maximum length of each list in [Settings].
const MaxSettings = 64

// Regular expressions for the entries of [Settings]. An option cannot start with a wildcard, because
// that could turn the check off.
const (
	SignerPattern = `^sha256-[0-9a-f]{64}$`
	OptionPattern = `^[!-)+-~][!-~]{0,255}$`
)

var (
	signerSyntax = regexp.MustCompile(SignerPattern)
	optionSyntax = regexp.MustCompile(OptionPattern)
)

// Settings is the part of a policy that comes from fleet.toml.
type Settings struct {
	Signers []string `json:"signers,omitempty"` // accepted in addition to the recorded signers
	Options []string `json:"options,omitempty"` // kernel options that may change, with * as a wildcard
}

// Check validates settings that an operator wrote.
func (s Settings) Check() error {
	if len(s.Signers) > MaxSettings || len(s.Options) > MaxSettings {
		return fmt.Errorf("a list has more than %d entries", MaxSettings)
	}
	for _, signer := range s.Signers {
		if !signerSyntax.MatchString(signer) {
			return fmt.Errorf("the signer %.80q is not sha256- followed by 64 lower-case hex digits", signer)
		}
	}
	for _, option := range s.Options {
		if !optionSyntax.MatchString(option) {
			name, _, _ := strings.Cut(option, "=") // the error can reach an alert, and the value may be a password
			return fmt.Errorf("the option %.80q must have 1 to 256 ASCII characters without spaces, and must not start with *", name)
		}
	}
	return nil
}

// harmlessOptions matches the options that distributions change by themselves.
const harmlessOptions = `quiet|splash|rhgb|(?:vt\.handoff|panic|crashkernel|loglevel)=[\w:,@-]*`

// optionFilter returns a function that splits a command line, and drops the options that may change.
func (s Settings) optionFilter() func(commandLine string) []string {
	patterns := []string{harmlessOptions}
	for _, option := range s.Options {
		patterns = append(patterns, optionExpression(option))
	}
	ignored := regexp.MustCompile("^(?:" + strings.Join(patterns, "|") + ")?$")
	return func(commandLine string) []string {
		return slices.DeleteFunc(strings.Split(commandLine, " "), ignored.MatchString)
	}
}

// optionExpression converts an option with wildcards to a regular expression.
func optionExpression(option string) string {
	return strings.ReplaceAll(regexp.QuoteMeta(option), `\*`, plainCharacter+"*")
}
