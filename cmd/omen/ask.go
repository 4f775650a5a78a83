// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// errDeclined means that a person said no. Nothing was changed.
var errDeclined = errors.New("nothing was changed")

// confirm asks once before something is changed. Without a terminal, it needs --yes.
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

// maxInputLine bounds what is read of an answer.
const maxInputLine = 4096

// readLine is one line of standard input.
func (s *session) readLine() (string, error) {
	text, err := bufio.NewReader(io.LimitReader(s.stdin, maxInputLine)).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return "", fmt.Errorf("read standard input: %w", err)
	}
	return strings.TrimSpace(text), nil
}

// isInteractive reports whether a person types what is read.
func (s *session) isInteractive() bool {
	file, ok := s.stdin.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetTermios(int(file.Fd()), unix.TCGETS)
	return err == nil
}
