// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"fmt"
	"regexp"
	"strings"
	"unicode"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/util/errhint"
)

const publicExclusionHint = "start each exclusion with the full path of a directory that only one trusted account can write to. " +
	"If a service runs what it unpacks, give it a temporary directory of its own, as with TMPDIR, and exclude that. " +
	`See "Exclude generated programs" in /usr/share/doc/omen/docs/keylime.md`

func checkExcludes(patterns []string) error {
	for _, pattern := range patterns {
		if err := checkExclude(pattern); err != nil {
			return err
		}
	}
	return nil
}

// checkExclude rejects a pattern that could let every user run any program, or that the verifier cannot use.
func checkExclude(pattern string) error {
	if strings.ContainsFunc(pattern, unicode.IsSpace) || strings.ContainsFunc(pattern, unicode.IsControl) {
		return errhint.Errorf(`write "_" for a space, as the IMA log does`, "the exclusion %q contains white space or a control character", pattern)
	}
	compiled, err := regexp.Compile(strings.TrimPrefix(pattern, "^"))
	if err != nil {
		return fmt.Errorf("the exclusion %q: %w", pattern, err)
	}
	prefix, _ := compiled.LiteralPrefix()
	for _, public := range allowlist.PublicPrefixes() {
		if strings.HasPrefix(prefix, public) || strings.HasPrefix(public, prefix) {
			return errhint.Errorf(publicExclusionHint, "the exclusion %q may match in %s, where every user can create programs", pattern, public)
		}
	}
	if !isPortablePattern(pattern) {
		return errhint.Errorf(`use only characters, classes such as [a-z] or \w, groups, repetitions and "$". Put a backslash before a literal "{" or "["`,
			"the exclusion %q has syntax that the verifier rejects or reads differently", pattern)
	}
	return nil
}

// These are the parts of the syntax that Go's and Python's regular expressions have in common.
const (
	escapeSyntax     = `\\(?:[^A-Za-z0-9]|x[0-9A-Fa-f]{2})`
	shorthandSyntax  = `\\[dDsSwW]`
	classSyntax      = `\[\^?\]?(?:[^\\\[\]]|` + escapeSyntax + `|` + shorthandSyntax + `)*\]`
	atomSyntax       = `[^\\\[({|^$*+?]|` + escapeSyntax + `|` + shorthandSyntax + `|` + classSyntax // includes the end of a group
	repetitionSyntax = `(?:[*+?]|\{\d+(?:,\d*)?\})\??`
	groupStartSyntax = `\((?:\?[ims]*:)?`
)

var (
	portablePattern = regexp.MustCompile(`^(?:(?:` + atomSyntax + `)(?:` + repetitionSyntax + `)?|` + groupStartSyntax + `|[|^$]|\\[AbB])*$`)
	// shorthandRange matches a class such as [\w-.], in which Python sees an invalid range.
	shorthandRange = regexp.MustCompile(`\[\^?\]?(?:[^\\\]]|\\.)*` + shorthandSyntax + `-[^\]]`)
)

// isPortablePattern reports whether Python accepts a pattern that Go accepts. The verifier stores a policy with an
// invalid exclusion, but then ignores all its exclusions, which fails every host.
func isPortablePattern(pattern string) bool {
	return portablePattern.MatchString(pattern) && !shorthandRange.MatchString(pattern)
}
