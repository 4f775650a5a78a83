// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"

	"funlab.casa/omen/internal/operator/jobs"
	"funlab.casa/omen/internal/operator/notify"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

const maxAlertBytes = 16 << 10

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

// sendAlert sends an alert to the target of --alert, if any, and then the heartbeat. A signal to omen stops neither,
// because systemd sends SIGTERM when the check times out. The check's own result decides the exit code.
func (c *statusCommand) sendAlert(s *session, level alarm.Level, reason string) {
	if c.Alert == "" {
		return
	}
	host, _ := os.Hostname() // the alert matters more than the name
	reason = strings.ReplaceAll(reason[:min(len(reason), maxAlertBytes)], "\t", "  ")
	alert := notify.Alert{Level: level.String(), Kind: "fleet", Host: host, Reason: string(termsafe.Lines(reason, ""))}
	err := alert.Send(context.WithoutCancel(s.ctx), c.Alert, s.stderr)
	s.recordAlert(err != nil)
	if err != nil {
		handleError(s.stderr, fmt.Errorf("cannot send the alert: %w", err))
		return
	}
	handleError(s.stderr, s.sendHeartbeat())
}

// sendHeartbeat tells the site's outside monitor that this machine can still report a fault.
func (s *session) sendHeartbeat() (err error) {
	if target := os.Getenv(notify.HeartbeatVariable); target != "" && target != notify.NoHeartbeat {
		err = notify.Heartbeat(context.WithoutCancel(s.ctx), target)
	}
	if err := jobs.RecordHeartbeat(err != nil); err != nil {
		termsafe.Fprintf(s.stderr, "omen: cannot record whether the heartbeat was sent: %s\n", err)
	}
	if err != nil {
		return fmt.Errorf("cannot send the heartbeat: %w", err)
	}
	return nil
}

func (s *session) recordAlert(isLost bool) {
	if err := jobs.RecordAlert(isLost); err != nil {
		termsafe.Fprintf(s.stderr, "omen: cannot record whether the alert was sent: %s\n", err)
	}
}
