// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/term"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// errDeclined means that the operator declined the confirmation prompt.
var errDeclined = errors.New("nothing was changed")

// confirm asks the operator to confirm a change, unless yes is true. It fails if standard input is
// not a terminal, in which case --yes is required.
func (s *session) confirm(yes bool, question string) error {
	if yes {
		return nil
	}
	if !s.isInteractive() {
		return errhint.Errorf("use --yes to skip the question", "%w: cannot ask for confirmation without a terminal", errUsage)
	}
	termsafe.Fprintf(s.stderr, "%s [y/N] ", question)
	line, err := s.readLine()
	if err != nil {
		return err
	}
	if answer := strings.ToLower(line); answer != "y" && answer != "yes" {
		return errDeclined
	}
	return nil
}

// maxInputLineLength is the maximum length of a line read from standard input.
const maxInputLineLength = 4096

// readLine reads one line from standard input, and trims surrounding white space.
func (s *session) readLine() (string, error) {
	text, err := bufio.NewReader(io.LimitReader(s.stdin, maxInputLineLength)).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return "", fmt.Errorf("read standard input: %w", err)
	}
	return strings.TrimSpace(text), nil
}

// isInteractive reports whether standard input is a terminal.
func (s *session) isInteractive() bool {
	file, ok := s.stdin.(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}
