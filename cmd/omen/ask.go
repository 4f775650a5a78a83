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

// agree asks once before something is changed. Without a terminal, it needs --yes.
func (j *job) agree(yes bool, question string) error {
	if yes {
		return nil
	}
	if !j.atTerminal() {
		return errhint.Errorf("use --yes to skip the question", "%w: cannot ask for confirmation without a terminal", errUsage)
	}
	termsafe.Fprintf(j.stderr, "%s [y/N] ", question)
	line, err := j.line()
	if err != nil {
		return err
	}
	if answer := strings.ToLower(line); answer != "y" && answer != "yes" {
		return errDeclined
	}
	return nil
}

// maxLine bounds what is read of an answer.
const maxLine = 4096

// line is one line of standard input.
func (j *job) line() (string, error) {
	text, err := bufio.NewReader(io.LimitReader(j.stdin, maxLine)).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return "", fmt.Errorf("read standard input: %w", err)
	}
	return strings.TrimSpace(text), nil
}

// atTerminal reports whether a person types what is read.
func (j *job) atTerminal() bool {
	file, ok := j.stdin.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetTermios(int(file.Fd()), unix.TCGETS)
	return err == nil
}
