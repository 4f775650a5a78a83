// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"time"

	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/termsafe"
)

const (
	alertTimeout  = 30 * time.Second
	maxAlertBytes = 16 << 10
)

// sendAlert runs the program from --alert, if any. Its environment has no token.
func (c *statusCommand) sendAlert(s *session, level alarm.Level, reason string) {
	if c.Alert == "" {
		return
	}
	ctx, cancel := context.WithTimeout(s.ctx, alertTimeout)
	defer cancel()
	host, _ := os.Hostname() // the alert matters more than the name
	command := exec.CommandContext(ctx, c.Alert)
	command.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + os.Getenv("HOME"), "OMEN_KIND=fleet", "OMEN_LEVEL=" + level.String(), "OMEN_HOST=" + host, "OMEN_CERTIFICATE=",
		"OMEN_REASON=" + string(termsafe.Lines(strings.ReplaceAll(reason[:min(len(reason), maxAlertBytes)], "\t", "  "), "")),
	}
	command.Stderr = s.stderr
	command.WaitDelay = time.Second
	if err := command.Run(); err != nil {
		termsafe.Fprintf(s.stderr, "omen: cannot send the alert with %s: %s\n", c.Alert, err)
	}
}
