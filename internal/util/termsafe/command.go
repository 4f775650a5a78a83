// SPDX-License-Identifier: Apache-2.0

package termsafe

import (
	"strconv"
	"strings"
)

// Command returns a command as a person types it: every word stays one word, whoever chose
// it. What is not printable is escaped (POSIX.1-2024, 2.2.4); a shell that does not know that
// takes it for another word, and for nothing else.
func Command(args ...string) string {
	quoted := make([]string, len(args))
	for i, arg := range args {
		if quoted[i] = Quote(arg); Line(arg) != arg {
			escaped := strconv.Quote(arg)
			quoted[i] = "$'" + strings.ReplaceAll(escaped[1:len(escaped)-1], "'", `\047`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}

// Quote returns any text as one word of a POSIX shell.
func Quote(text string) string {
	const safe = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789/._-=:,+%@"
	if text != "" && strings.Trim(text, safe) == "" {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
