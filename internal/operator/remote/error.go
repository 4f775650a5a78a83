// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"cmp"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// exitSSHFailed is the exit code of ssh for its own errors.
const exitSSHFailed = 255

// Error describes a command that failed on a host.
type Error struct {
	Code    int    // exit code; 255 means that ssh itself failed
	Message string // reason from the output, as a single line

	notStarted bool
	output     []string // the lines of another program's output with which Message ends
}

// Error returns the reason, or the exit code if there is no reason. The caller names the host.
func (e *Error) Error() string {
	exitCode := "exit code " + strconv.Itoa(e.Code)
	isOnlyOutput := len(e.output) > 1 && e.Message == strings.Join(e.output, " ")
	switch {
	case e.notStarted && e.Code != exitSSHFailed && !isSudoMessage(e.Message):
		return "the host did not run omen's command (" + exitCode + "): " + cmp.Or(e.Message, "it printed nothing")
	case isOnlyOutput && e.Code == exitSSHFailed:
		return "ssh has failed: " + e.Message
	case isOnlyOutput:
		return exitCode + ": " + e.Message
	}
	return cmp.Or(e.Message, exitCode)
}

// Unwrap returns the output that [termsafe.Error] prints as separate lines.
func (e *Error) Unwrap() error { return &termsafe.OutputError{Lines: e.output} }

// Is makes the error match [ErrManualJoin] if ssh failed, sudo rejected the command, or the host's
// agent.toml was written manually.
func (e *Error) Is(target error) bool {
	return target == ErrManualJoin && (e.Code == exitManualConfig || e.Code == exitSSHFailed || isSudoMessage(e.Message))
}

// needsTerminal reports whether sudo rejected the command because of its requiretty option.
func (e *Error) needsTerminal() bool {
	return e.Code == 1 && isSudoMessage(e.Message) && strings.Contains(strings.ToLower(e.Message), "tty")
}

func isSudoMessage(line string) bool {
	return strings.HasPrefix(line, "sudo: ") || strings.HasPrefix(line, "sudo-rs: ")
}

// newCommandError builds an error with a hint from a failed command's output. It recognizes the
// messages of omen-agent and sudo by their prefixes. For other programs, it uses the last lines of
// the output.
func newCommandError(runner *hostRunner, result outcome) error {
	var agentError, hint string
	var agentLines, sudoLines, otherLines []string
	for _, line := range printableLines(result.stderr) {
		switch {
		case strings.HasPrefix(line, "** "), strings.Contains(line, "unable to resolve host"): // warnings from ssh and sudo
		case strings.HasPrefix(line, "omen-agent: hint: "):
			hint = "the host says: " + strings.TrimPrefix(line, "omen-agent: hint: ")
		case strings.HasPrefix(line, "omen-agent: error: "):
			agentError = strings.TrimPrefix(line, "omen-agent: error: ")
		case agentError != "" && strings.HasPrefix(line, termsafe.OutputPrefix):
			agentLines = append(agentLines, strings.TrimPrefix(line, termsafe.OutputPrefix))
		case result.code == 1 && isSudoMessage(line):
			sudoLines = append(sudoLines, line)
		default:
			otherLines = append(otherLines, line)
		}
	}
	otherLines = lastLines(otherLines)
	if result.notStarted || len(otherLines) == 0 {
		otherLines = append(otherLines, lastLines(printableLines(result.stdout))...)
	}
	if result.code == exitSSHFailed && !result.notStarted && !runner.local {
		// A master in the background cannot print why it has exited.
		otherLines = append(otherLines, "the connection was lost, or the command was killed")
	}
	e := &Error{Code: result.code, notStarted: result.notStarted}
	switch {
	case agentError != "":
		e.output = lastLines(agentLines)
		e.Message = termsafe.WithLines(errors.New(agentError), e.output).Error()
	case len(sudoLines) > 0:
		e.output = lastLines(sudoLines)
		e.Message = strings.Join(e.output, " ")
	default:
		e.output = otherLines
		e.Message = strings.Join(e.output, " ")
	}
	return &errhint.Error{Err: e, Hint: cmp.Or(hint, hintFor(runner, e))}
}

// printableLines returns the lines of a host's output that are not empty, escaped and shortened.
func printableLines(output string) []string { return termsafe.SplitLines(output, maxMessageBytes) }

func lastLines(lines []string) []string { return lines[max(0, len(lines)-maxMessageLines):] }

// Limits on how much of a host's output is shown: bytes per line, and number of lines.
const maxMessageBytes, maxMessageLines = 2000, 10

// expiryPattern matches the messages of sshd, PAM and sudo about an expired password or account.
var expiryPattern = regexp.MustCompile(`(?i)(password|account) (has |is )?expired|password change required`)

func hintFor(runner *hostRunner, e *Error) string {
	switch {
	case e.needsTerminal():
		return `omen needs the "script" program from util-linux on the host to give sudo a terminal. Install it, or use visudo to add the line Defaults:` + runner.target.User + " !requiretty"
	case runner.local && isSudoMessage(e.Message):
		return `omen needs root on this machine, and cannot ask for your password. Run "sudo -v" in this terminal first`
	case e.notStarted && expiryPattern.MatchString(e.Message):
		return "renew the password or account of " + runner.target.User + " on the host, or set another ssh_user in the fleet file. To change the password, log in: " + sshLoginCommand(runner.target)
	case isSudoMessage(e.Message):
		return "allow " + runner.target.User + " to use sudo on the host without a password, or set ssh_user = \"root\" in the fleet file"
	case e.notStarted && e.Code != exitSSHFailed:
		return "set ssh_user in the fleet file to root or a user with passwordless sudo, who has a normal login shell and no forced command. For " +
			runner.target.User + ", this must print uid=0:\n" + sshLoginCommand(runner.target) + " " + idCommand(runner.target)
	case runner.local || e.Code != exitSSHFailed:
		return ""
	case strings.Contains(e.Message, "Host key verification failed") && runner.discardsHostKeys:
		return "omen connects only to hosts whose keys are stored, but your SSH configuration has UserKnownHostsFile /dev/null for this host"
	case strings.Contains(e.Message, "Host key verification failed"):
		return "log in once yourself to verify and store the host key: " + sshLoginCommand(runner.target)
	case strings.Contains(e.Message, "Permission denied"):
		return "set up an SSH key, so that no password is needed (see ssh-copy-id and ssh-add). To log in as another user, set ssh_user in the fleet file"
	default:
		return "check that you can log in: " + sshLoginCommand(runner.target) +
			"\nIf you use another name or port for the host, such as an SSH alias, set ssh in the fleet file"
	}
}

// sshLoginCommand returns the command with which the operator can test the login manually.
func sshLoginCommand(t fleet.SSHTarget) string {
	args := []string{"ssh", t.User + "@" + t.Host}
	if t.Port != 0 {
		args = slices.Insert(args, 1, "-p", strconv.Itoa(t.Port))
	}
	return termsafe.Command(args...)
}

func idCommand(t fleet.SSHTarget) string {
	if t.User == "root" {
		return "id"
	}
	return "sudo -n id"
}
