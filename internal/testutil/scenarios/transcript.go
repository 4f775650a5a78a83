// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/termsafe"
)

const (
	operatorPrompt = "spire# "
	// terminalWidth leaves room for the indentation of the demo's steps in 80 columns.
	terminalWidth = 76
)

// An exchange is one of the operator's commands, and its output.
type exchange struct{ command, output string }

// runAsOperator runs a shell command as the operator, and returns a transcript with the prompt, the
// command and what a terminal shows of its stdout. An exit code other than wantCode is an error.
func (env *Env) runAsOperator(ctx context.Context, wantCode int, command string) (string, error) {
	inTerminal := fmt.Sprintf("stty cols %d -onlcr; { %s; } 2>&3 3>&-", terminalWidth, command)
	result, err := env.operator.Run(ctx, "TERM=dumb "+termsafe.Command("script", "-qec", inTerminal, "/dev/null")+" 3>&2")
	// Steps poll with some commands, so keep only the last run of each command.
	env.transcript = slices.DeleteFunc(env.transcript, func(e exchange) bool { return e.command == command })
	env.transcript = append(env.transcript, exchange{command: command, output: result.Stderr + result.Stdout})
	if err == nil && result.Code != wantCode {
		err = fmt.Errorf("%s exited with code %d, want %d", command, result.Code, wantCode)
	}
	return operatorPrompt + command + "\n" + strings.TrimSpace(result.Stdout), err
}

// commandLine returns the first line of a transcript, which has the prompt and the command.
func commandLine(transcript string) string {
	line, _, _ := strings.Cut(transcript, "\n")
	return line
}

// excerpt shortens a transcript to its command, and the first entry that contains keyword. An entry
// is a line with the indented lines that follow it. If no entry matches, excerpt returns the whole
// transcript, so that a reworded message cannot make the demo hide its result.
func excerpt(transcript, keyword string) string {
	entries := splitEntries(transcript)
	for _, entry := range entries[1:] {
		unwrapped := strings.Join(strings.Fields(entry), " ")
		if strings.Contains(unwrapped, keyword) {
			return entries[0] + strings.TrimSuffix(entry, "\n")
		}
	}
	return transcript
}

// linesAbout shortens a transcript of "omen hosts" to its command, and to the row and the findings of a host.
func linesAbout(transcript, host string) string {
	entries := splitEntries(transcript)
	about := slices.DeleteFunc(entries[1:], func(entry string) bool { return !strings.HasPrefix(entry, host+" ") })
	if len(about) == 0 {
		return transcript
	}
	return entries[0] + strings.TrimSuffix(strings.Join(about, ""), "\n")
}

func splitEntries(transcript string) (entries []string) {
	for line := range strings.Lines(transcript) {
		if len(entries) > 1 && strings.HasPrefix(line, " ") {
			entries[len(entries)-1] += line
		} else {
			entries = append(entries, line)
		}
	}
	return entries
}
