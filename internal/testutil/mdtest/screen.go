// SPDX-License-Identifier: Apache-2.0

package mdtest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// An Exchange is what a person types at a host's prompt, and what is shown then.
type Exchange struct {
	Host, Command, Shown string
}

var (
	promptPattern  = regexp.MustCompile(`^([a-z]+[0-9]*)# (.+)$`)
	hereDocPattern = regexp.MustCompile(`<<'([A-Z]+)'`)
)

// Exchanges reads a block of console. What is typed begins with a prompt, "spire# ",
// and goes on below after a backslash, and to the end of a here document.
func Exchanges(text string) ([]Exchange, error) {
	var exchanges []Exchange
	for lines := strings.Split(strings.TrimRight(text, "\n"), "\n"); len(lines) > 0; {
		m := promptPattern.FindStringSubmatch(lines[0])
		if m == nil {
			return nil, fmt.Errorf("%q: no prompt", lines[0])
		}
		commandEnd := countCommandLines(lines)
		output := commandEnd
		for output < len(lines) && !promptPattern.MatchString(lines[output]) {
			output++
		}
		command := strings.Join(lines[:commandEnd], "\n")
		exchanges = append(exchanges, Exchange{
			Host: m[1], Command: strings.TrimPrefix(command, m[1]+"# "), Shown: strings.Join(lines[commandEnd:output], "\n"),
		})
		lines = lines[output:]
	}
	return exchanges, nil
}

// countCommandLines counts the lines that the first one begins.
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

// DifferentScreen holds what a program showed against a sample, word by word. A
// line … stands for any number of lines, … at the end of a line for any number of words,
// and a word with … in it for all that begin so, but for hex digits.
func DifferentScreen(sample, output string) []string {
	remaining, maySkip := splitLines(output), false
	for _, line := range splitLines(sample) {
		if maySkip = maySkip || line == "…"; line == "…" {
			continue
		}
		index := slices.IndexFunc(remaining, func(output string) bool { return lineMatches(line, output) })
		if index < 0 || index > 0 && !maySkip {
			return []string{fmt.Sprintf("sample %q, shown %q", line, remaining)}
		}
		remaining, maySkip = remaining[index+1:], false
	}
	if len(remaining) > 0 && !maySkip {
		return []string{fmt.Sprintf("shown beside the sample: %q", remaining)}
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

// volatilePatterns are words whose value differs from run to run, within a word too.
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
