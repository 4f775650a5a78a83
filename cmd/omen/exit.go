// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"io"
	"strings"

	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// Exit codes. Documentation and scripts depend on them; where omen-agent has the same
// case, it has the same code.
const (
	exitOther       = 1
	exitUsage       = 2 // command line or fleet file
	exitRefused     = 3 // OpenBao said no
	exitUnreachable = 4 // OpenBao could not be asked
	exitDifference  = 10
	exitRestart     = 75 // only for omen-auto-unseal.service, which then restarts
)

var (
	// errUsage marks a command line that means nothing.
	errUsage = errors.New("usage")
	// errDifference ends a plan that has something to do. It is no failure, and prints nothing.
	errDifference = errors.New("the fleet file and OpenBao differ")
)

// handleError prints an error and its remedy and returns the exit code.
func handleError(stderr io.Writer, err error) int {
	if err == nil {
		return 0
	}
	if errors.Is(err, errDifference) {
		return exitDifference
	}
	for _, line := range errorLines(err) {
		termsafe.Fprintf(stderr, "omen: error: %s\n", line)
	}
	hint := errhint.Of(err)
	if hint == "" && errors.Is(err, errUsage) {
		hint = "omen --help shows commands and flags"
	}
	if hint != "" {
		termsafe.Fprintf(stderr, "omen: hint: %s\n", termsafe.Lines(hint, "  "))
	}
	return exitCode(err)
}

// errorLines are those of an error: a fleet file's has one for each fault, any other one line.
func errorLines(err error) []string {
	if errors.As(err, new(*fleet.Error)) {
		return strings.Split(err.Error(), "\n")
	}
	return []string{err.Error()}
}

func exitCode(err error) int {
	switch {
	case errors.Is(err, errUsage), errors.As(err, new(*fleet.Error)):
		return exitUsage
	case errors.Is(err, autounseal.ErrLateTPM):
		return exitRestart
	case openbao.Answered(err):
		return exitRefused
	case openbao.Unreachable(err):
		return exitUnreachable
	default:
		return exitOther
	}
}

// differenceError returns errDifference if that is so.
func differenceError(hasDifference bool) error {
	if hasDifference {
		return errDifference
	}
	return nil
}
