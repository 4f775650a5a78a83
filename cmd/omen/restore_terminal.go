// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"strings"

	"funlab.casa/omen/internal/util/termsafe"
)

// terminalOperator implements [restore.Operator]. Without a terminal, it reads one answer per line.
type terminalOperator struct {
	*session
	lines *bufio.Scanner
	yes   bool // whether Confirm succeeds without asking
}

func newTerminalOperator(s *session) *terminalOperator {
	o := &terminalOperator{session: s, lines: bufio.NewScanner(s.stdin)}
	o.lines.Buffer(nil, maxInputLineLength)
	return o
}

// Say prints one line.
func (o *terminalOperator) Say(format string, args ...any) {
	termsafe.Fprintf(o.stderr, "%s\n", fmt.Sprintf(format, args...))
}

// Ask reads one line.
func (o *terminalOperator) Ask(question string) (string, error) {
	termsafe.Fprintf(o.stderr, "%s: ", question)
	line, err := scanLine(o.ctx, o.lines)
	if !o.isInteractive() {
		termsafe.Fprintf(o.stderr, "\n")
	}
	return strings.TrimSpace(line), err
}

// AskSecret reads one line without showing it.
func (o *terminalOperator) AskSecret(question string) (string, error) {
	if o.isInteractive() {
		restoreEcho, err := disableEcho(int(o.stdin.(*os.File).Fd()))
		if err != nil {
			return "", err
		}
		defer restoreEcho()
		defer termsafe.Fprintf(o.stderr, "\n")
	}
	secret, err := o.Ask(question + " (will be hidden)")
	if err == nil && secret == "" {
		return "", errors.New("the answer is empty")
	}
	return secret, err
}

// Confirm asks a question that needs a yes.
func (o *terminalOperator) Confirm(question string) error { return o.confirm(o.yes, question) }
