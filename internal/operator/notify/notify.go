// SPDX-License-Identifier: Apache-2.0

// Package notify sends the alerts and the heartbeat of a machine's timers. Start with [Alert.Send].
//
// A URL may hold a token. It is therefore named only by its file, and no error has any part of it.
package notify

import (
	"context"
	"errors"
	"fmt"
	"io"
	"mime"
	"os"
	"os/exec"
	"strings"
	"time"

	"funlab.casa/omen/internal/util/termsafe"
)

// Timeout limits the sending of an alert. Together with heartbeatTimeout, it must be less than TimeoutStopSec in
// omen-status.service.
const Timeout = 30 * time.Second

// An Alert has the fields of a host's alarm.
type Alert struct {
	Level, Kind, Host string
	Reason            string // may have several lines
}

// Send delivers the alert to a mail address, a program, or the URL in the file after [URLFilePrefix]. A program's
// standard error goes to stderr.
func (a Alert) Send(ctx context.Context, target string, stderr io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	if strings.Contains(target, "://") {
		return errBareURL
	}
	if file, isURLFile := strings.CutPrefix(target, URLFilePrefix); isURLFile {
		return a.post(ctx, file)
	}
	if strings.Contains(target, "@") && !strings.Contains(target, "/") {
		return a.mail(ctx, target, stderr)
	}
	command := exec.CommandContext(ctx, target)
	command.Env = []string{"OMEN_KIND=" + a.Kind, "OMEN_LEVEL=" + a.Level, "OMEN_HOST=" + a.Host, "OMEN_CERTIFICATE=", "OMEN_REASON=" + a.Reason}
	return run(command, stderr)
}

func (a Alert) title() string { return mime.QEncoding.Encode("utf-8", "omen: "+a.Host) }

func (a Alert) text() string {
	return fmt.Sprintf("%s %s on %s:\n%s\n", a.Level, a.Kind, a.Host, strings.TrimRight(a.Reason, "\n"))
}

// run runs a program without the job's environment, which may have a token.
func run(command *exec.Cmd, stderr io.Writer) error {
	command.Env = append(command.Env, "PATH="+os.Getenv("PATH"), "HOME="+os.Getenv("HOME"))
	command.Stderr = stderr
	command.WaitDelay = time.Second
	output, err := command.Output()
	// A background child of a program that has succeeded may keep its output open.
	if err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return fmt.Errorf("%s: %w", command.Args[0], termsafe.WithOutput(err, string(output)))
	}
	return nil
}
