// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"

	"funlab.casa/omen/internal/operator/jobs"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

const (
	alertTimeout  = 30 * time.Second // must be less than TimeoutStopSec in omen-status.service
	maxAlertBytes = 16 << 10
)

const interruptedReason = "the fleet check timed out or was stopped, so the fleet's health is unknown\n" +
	`hint: check that OpenBao responds, then run "omen status"`

// alertOnInterrupt sends an alert as soon as a signal arrives, because the check may be stuck in a
// call that cannot be cancelled, such as a read from NFS. The returned function stops watching. If a
// signal has arrived, it waits for the alert and returns the context's error.
func (c *statusCommand) alertOnInterrupt(s *session) (finish func() error) {
	send := sync.OnceFunc(func() { c.sendAlert(s, alarm.Critical, interruptedReason) })
	stop := context.AfterFunc(s.ctx, send)
	return func() error {
		stop()
		err := s.ctx.Err()
		if err != nil {
			send()
		}
		return err
	}
}

// alertReason returns an error's message and hint. It shortens a long message, so that the hint fits.
func alertReason(err error) string {
	message := err.Error()
	hint := errhint.Of(err)
	if hint == "" {
		return message
	}
	return message[:min(len(message), maxAlertBytes/2)] + "\nhint: " + hint
}

// sendAlert runs the program from --alert, if any. Its environment has no token. A signal to omen does
// not stop the program, because systemd sends SIGTERM when the check times out.
func (c *statusCommand) sendAlert(s *session, level alarm.Level, reason string) {
	if c.Alert == "" {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.ctx), alertTimeout)
	defer cancel()
	host, _ := os.Hostname() // the alert matters more than the name
	command := exec.CommandContext(ctx, c.Alert)
	command.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + os.Getenv("HOME"), "OMEN_KIND=fleet", "OMEN_LEVEL=" + level.String(), "OMEN_HOST=" + host, "OMEN_CERTIFICATE=",
		"OMEN_REASON=" + string(termsafe.Lines(strings.ReplaceAll(reason[:min(len(reason), maxAlertBytes)], "\t", "  "), "")),
	}
	command.Stderr = s.stderr
	command.WaitDelay = time.Second
	// A background child of a program that has succeeded may keep its output open.
	output, err := command.Output()
	isLost := err != nil && !errors.Is(err, exec.ErrWaitDelay)
	if isLost {
		termsafe.Fprintf(s.stderr, "omen: cannot send the alert with %s: %s\n", c.Alert, termsafe.WithOutput(err, string(output)))
	}
	s.recordAlert(isLost)
}

func (s *session) recordAlert(isLost bool) {
	if err := jobs.RecordAlert(isLost); err != nil {
		termsafe.Fprintf(s.stderr, "omen: cannot record whether the alert was sent: %s\n", err)
	}
}
