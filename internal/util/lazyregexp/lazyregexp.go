// SPDX-License-Identifier: Apache-2.0

// Package lazyregexp compiles a regular expression when it is first used. A counted repetition such
// as {1,253} compiles to about 70 KiB, which a daemon would otherwise keep even if its configuration
// never needs the pattern.
package lazyregexp

import (
	"regexp"
	"sync"
)

// A Regexp is a regular expression that is compiled on first use. It is safe for concurrent use.
type Regexp struct {
	compiled func() *regexp.Regexp
}

// New returns a Regexp for pattern. If pattern is invalid, every use panics.
func New(pattern string) Regexp {
	return Regexp{compiled: sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(pattern) })}
}

// MatchString reports whether s contains a match of the pattern.
func (r Regexp) MatchString(s string) bool { return r.compiled().MatchString(s) }

// FindStringSubmatch returns the leftmost match in s and its groups, or nil.
func (r Regexp) FindStringSubmatch(s string) []string { return r.compiled().FindStringSubmatch(s) }
