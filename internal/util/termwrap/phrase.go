// SPDX-License-Identifier: Apache-2.0

package termwrap

import (
	"regexp"
	"slices"
	"strings"
)

// A phrase is a word, or several words that must stay on one line.
type phrase struct {
	gap  string // the spaces before the text
	text string
}

func (p phrase) startsColumn() bool { return len(p.gap) > 1 }

// programs lists the programs with which the commands in messages begin.
var programs = strings.Fields(`apt bao cat chattr chmod chown cp dnf dpkg env export findmnt fuser install journalctl keylime_tenant ln ls man mkdir mount mv namei
	omen omen-agent openssl restorecon rm ss ssh ssh-keygen ssh-keyscan sudo systemctl timedatectl udevadm update-ca-certificates useradd usermod`)

// proseWords lists words that follow a program's name only in a sentence. A word that is missing here
// merely keeps a sentence from being wrapped.
var proseWords = strings.Fields(`a an and another at can cannot checks could did does for has in is it its may must needs on or runs sends still that the then
	to uses was will`)

var (
	wordPattern = regexp.MustCompile(`( *)([^ ]+)`)
	// configLinePattern matches a line that the operator copies into a configuration file.
	configLinePattern = regexp.MustCompile(`^[^ ]+ += |[{};]$`)
	hexGroupPattern   = regexp.MustCompile(`^[0-9a-f]{4}$`)
	variablePattern   = regexp.MustCompile(`^[A-Z][A-Z_]*=`)
)

// splitPhrases splits text at the spaces where a line may end.
func splitPhrases(text string) (phrases []phrase) {
	if configLinePattern.MatchString(text) {
		return []phrase{{text: text}}
	}
	var gaps, words []string
	for _, match := range wordPattern.FindAllStringSubmatch(text, -1) {
		gaps = append(gaps, match[1])
		words = append(words, match[2])
	}
	for start := 0; start < len(words); {
		startsClause := start == 0 || strings.HasSuffix(words[start-1], ":") || len(gaps[start]) > 1
		end := start + phraseLength(words[start:], startsClause)
		p := phrase{gaps[start], words[start]}
		for i := start + 1; i < end; i++ {
			p.text += gaps[i] + words[i]
		}
		phrases = append(phrases, p)
		start = end
	}
	return phrases
}

// phraseLength returns the number of words in the phrase at the start of words.
func phraseLength(words []string, startsClause bool) int {
	first := words[0]
	switch {
	case strings.HasPrefix(first, "(") && isCommand(first[1:], words[1:]):
		return lengthThrough(words, func(word string) bool { return strings.Contains(word, ")") })
	case startsClause && isCommand(first, words[1:]):
		return commandLength(words)
	case hexGroupPattern.MatchString(first): // a fingerprint in groups of four digits
		if end := slices.IndexFunc(words, func(word string) bool { return !hexGroupPattern.MatchString(word) }); end >= 0 {
			return end
		}
		return len(words)
	case len(words) > 2 && strings.HasPrefix(words[2], "UTC"): // a date, a time and the zone
		return 3
	case len(words) > 2 && words[1] == "=":
		return 2 + phraseLength(words[2:], false)
	case strings.Count(first, `"`)%2 == 1:
		closing := slices.IndexFunc(words[1:], func(word string) bool { return strings.Count(word, `"`)%2 == 1 })
		return closing + 2 // one word if the quotation never ends
	}
	return 1
}

func isCommand(first string, rest []string) bool {
	isProgram := slices.Contains(programs, first) || variablePattern.MatchString(first)
	return isProgram && len(rest) > 0 && !slices.Contains(proseWords, rest[0])
}

// commandLength returns the number of words up to the end of the command's clause. Punctuation inside
// a quoted argument does not end the clause.
func commandLength(words []string) int {
	quotes := 0
	for i, word := range words[:len(words)-1] {
		quotes += strings.Count(word, "'") + strings.Count(word, `"`)
		next := words[i+1]
		endsSentence := len(word) > 1 && strings.HasSuffix(word, ".") && next[0] >= 'A' && next[0] <= 'Z'
		endsClause := strings.ContainsAny(word[len(word)-1:], ",;") && slices.Contains(proseWords, next)
		if quotes%2 == 0 && (endsSentence || endsClause) {
			return i + 1
		}
	}
	return len(words)
}

// lengthThrough returns the number of words up to and including the first for which isLast is true.
func lengthThrough(words []string, isLast func(string) bool) int {
	if i := slices.IndexFunc(words, isLast); i >= 0 {
		return i + 1
	}
	return len(words)
}
