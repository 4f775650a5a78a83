// SPDX-License-Identifier: Apache-2.0

package mdtest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// An Exchange is one command of a console session, with the host that runs it and its output.
type Exchange struct {
	Host, Command, Output string
}

var (
	promptPattern  = regexp.MustCompile(`^([a-z]+[0-9]*)# (.+)$`)
	hereDocPattern = regexp.MustCompile(`<<'([A-Z]+)'`)
)

// ParseExchanges parses a console code block. A command starts with a prompt such as "spire# ". It
// continues on the next line after a backslash, and includes any here document.
func ParseExchanges(text string) ([]Exchange, error) {
	var exchanges []Exchange
	lines := strings.Split(strings.TrimRight(text, "\n"), "\n")
	for len(lines) > 0 {
		m := promptPattern.FindStringSubmatch(lines[0])
		if m == nil {
			return nil, fmt.Errorf("%q: no prompt", lines[0])
		}
		commandEnd := countCommandLines(lines)
		outputEnd := commandEnd
		for outputEnd < len(lines) && !promptPattern.MatchString(lines[outputEnd]) {
			outputEnd++
		}
		command := strings.Join(lines[:commandEnd], "\n")
		exchanges = append(exchanges, Exchange{
			Host: m[1], Command: strings.TrimPrefix(command, m[1]+"# "), Output: strings.Join(lines[commandEnd:outputEnd], "\n"),
		})
		lines = lines[outputEnd:]
	}
	return exchanges, nil
}

// countCommandLines returns the number of lines in the command that starts at lines[0].
func countCommandLines(lines []string) int {
	n := 1
	for n < len(lines) && strings.HasSuffix(lines[n-1], `\`) {
		n++
	}
	if match := hereDocPattern.FindStringSubmatch(lines[n-1]); match != nil {
		if length := slices.Index(lines[n:], match[1]); length >= 0 {
			n += length + 1
		}
	}
	return n
}

// DiffOutput compares a program's output with a sample, word by word, and returns the differences.
// An ellipsis in the sample is a wildcard:
//
//   - On a line of its own, "…" matches any number of lines.
//   - As the last word of a line, it matches any number of words.
//   - Inside a word, it matches the rest of the word. Hex digits directly before it are ignored
//     too.
func DiffOutput(sample, output string) []string {
	remaining := splitLines(output)
	maySkip := false
	for _, line := range splitLines(sample) {
		if line == "…" {
			maySkip = true
			continue
		}
		index := slices.IndexFunc(remaining, func(output string) bool { return lineMatches(line, output) })
		if index < 0 || (index > 0 && !maySkip) {
			return []string{fmt.Sprintf("sample %q, got %q", line, remaining)}
		}
		remaining = remaining[index+1:]
		maySkip = false
	}
	if len(remaining) > 0 && !maySkip {
		return []string{fmt.Sprintf("extra output: %q", remaining)}
	}
	return nil
}

func lineMatches(sample, output string) bool {
	want, got := strings.Fields(sample), strings.Fields(output)
	if n := len(want) - 1; n >= 0 && want[n] == "…" && len(got) >= n {
		want, got = want[:n], got[:n]
	}
	return slices.EqualFunc(want, got, wordMatches)
}

func splitLines(text string) []string {
	text = strings.TrimSpace(text)
	if text == "" {
		return nil
	}
	return strings.Split(text, "\n")
}

func wordMatches(sample, word string) bool {
	if before, _, hasEllipsis := strings.Cut(sample, "…"); hasEllipsis {
		return strings.HasPrefix(word, strings.TrimRight(before, "0123456789abcdef"))
	}
	return normalizeWord(sample) == normalizeWord(word)
}

// volatilePatterns match values that change from run to run. They also match inside a word.
var volatilePatterns = []struct {
	pattern     *regexp.Regexp
	placeholder string
}{
	{regexp.MustCompile(`(?i)\b([0-9a-f]{2}:){31}[0-9a-f]{2}\b`), "{fingerprint}"},
	{regexp.MustCompile(`(?i)\b([0-9a-f]{2}:){10,19}[0-9a-f]{2}\b`), "{serial}"},
	{regexp.MustCompile(`\b\d{4}-\d\d-\d\d(T\d\d:\d\d:\d\dZ)?\b`), "{date}"},
	{regexp.MustCompile(`\b\d\d:\d\d(:\d\d)?\b`), "{time}"},
	{regexp.MustCompile(`\b[0-9a-f]{64}\b`), "{digest}"},
	{regexp.MustCompile(`\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b`), "{UUID}"},
	{regexp.MustCompile(`\b[0-9a-f]{4}(-[0-9a-f]{4}){4}\b`), "{code}"},
}

func normalizeWord(word string) string {
	for _, volatile := range volatilePatterns {
		word = volatile.pattern.ReplaceAllString(word, volatile.placeholder)
	}
	return word
}
