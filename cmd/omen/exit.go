// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"io"
	"strings"

	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// Exit codes. The documentation and users' scripts depend on these values. omen-agent uses the same
// codes for the same kinds of failure.
const (
	exitOther       = 1
	exitUsage       = 2 // invalid command line or fleet file
	exitRefused     = 3 // OpenBao rejected a request
	exitUnreachable = 4 // OpenBao could not be reached
	exitDifference  = 10
	exitRestart     = 75 // makes systemd restart omen-auto-unseal.service
)

var (
	// errUsage marks an invalid command line.
	errUsage = errors.New("usage")
	// errDifference makes omen exit with exitDifference when a command finds differences or
	// problems. It is not a failure, so no error message is printed.
	errDifference = errors.New("the fleet file and OpenBao differ")
)

// handleError prints err and its hint to stderr, and returns the exit code for err.
func handleError(stderr io.Writer, err error) int {
	if err == nil {
		return 0
	}
	if errors.Is(err, errDifference) {
		return exitDifference
	}
	for _, message := range errorMessages(err) {
		termsafe.Fprintf(stderr, "omen: error: %s\n", message)
	}
	hint := errhint.Of(err)
	if hint == "" && errors.Is(err, errUsage) {
		hint = "run \"omen help\" to list the commands"
	}
	if hint != "" {
		termsafe.Fprintf(stderr, "omen: hint: %s\n", termsafe.Lines(hint, "  "))
	}
	return exitCode(err)
}

// errorMessages returns one message for each validation error of a fleet file, or the message of any other error.
func errorMessages(err error) (messages []termsafe.Text) {
	if !errors.As(err, new(*fleet.Error)) {
		return []termsafe.Text{termsafe.Error(err, "  ")}
	}
	for line := range strings.SplitSeq(err.Error(), "\n") {
		messages = append(messages, termsafe.Text(termsafe.Line(line)))
	}
	return messages
}

func exitCode(err error) int {
	switch {
	case errors.Is(err, errUsage), errors.As(err, new(*fleet.Error)):
		return exitUsage
	case errors.Is(err, autounseal.ErrLateTPM):
		return exitRestart
	case openbao.IsResponseError(err), errors.As(err, new(*rollout.HostExistsError)): // OpenBao would refuse that host
		return exitRefused
	case openbao.IsUnreachable(err):
		return exitUnreachable
	default:
		return exitOther
	}
}

// errorIfDifferent returns errDifference if hasDifference is true, and nil otherwise.
func errorIfDifferent(hasDifference bool) error {
	if hasDifference {
		return errDifference
	}
	return nil
}
