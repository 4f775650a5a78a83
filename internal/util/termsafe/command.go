// SPDX-License-Identifier: Apache-2.0

package termsafe

import (
	"strconv"
	"strings"
)

// Command formats args as a shell command for the operator to copy. Each argument remains a single
// word, even if an attacker chose it.
//
// Arguments with unprintable characters are escaped with $'...' (POSIX.1-2024, 2.2.4). A shell
// without that syntax reads a different value, but still treats it as one literal word.
func Command(args ...string) string {
	quoted := make([]string, len(args))
	for i, arg := range args {
		quoted[i] = Quote(arg)
		if Line(arg) != arg {
			quoted[i] = dollarQuote(arg)
		}
	}
	return strings.Join(quoted, " ")
}

// dollarQuote quotes text with $'...'. It escapes bytes instead of characters, because a shell
// decodes \u only in a UTF-8 locale.
func dollarQuote(text string) string {
	var escaped strings.Builder
	for i := range len(text) {
		quoted := strconv.Quote(text[i : i+1])
		escaped.WriteString(quoted[1 : len(quoted)-1])
	}
	return "$'" + strings.ReplaceAll(escaped.String(), "'", `\047`) + "'"
}

// Quote quotes text, if necessary, so that a POSIX shell reads it as one literal word.
func Quote(text string) string {
	const safe = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789/._-=:,+%@"
	if text != "" && strings.Trim(text, safe) == "" {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
