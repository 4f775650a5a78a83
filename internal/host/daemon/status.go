// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"fmt"
	"log/slog"
	"time"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/termsafe"
)

// Settings for waiting on a service that is slow to stop or start.
const (
	// timeoutExtension is the extra time that the daemon requests from systemd while a service is
	// slow. See TimeoutStopSec= in omen-agent.service.
	timeoutExtension = 3 * time.Minute
	waitLogInterval  = 5 * time.Minute
)

// progressFunc returns the callback that runs while the daemon waits for a slow service. The
// callback extends omen-agent's own systemd timeout and logs the service's name.
func (d *Daemon) progressFunc() service.ProgressFunc {
	logWait := NewWaitLogger(d.Log)
	return func(name string, waited time.Duration) {
		d.Supervisor.Heartbeat()
		d.Supervisor.ExtendTimeout(timeoutExtension)
		logWait(name, waited)
	}
}

// NewWaitLogger returns a progress callback that logs the name of a slow service, on the first call and
// then every waitLogInterval.
func NewWaitLogger(log *slog.Logger) service.ProgressFunc {
	return func(name string, waited time.Duration) {
		if waited == service.ProgressInterval || waited%waitLogInterval == 0 {
			log.Info("waiting for a service to stop, start or reload", "service", name, "waited", waited)
		}
	}
}

// publishStatus logs changes to the renewal plan and updates the status line in "systemctl status".
func (d *Daemon) publishStatus(status *agent.Status, next, now time.Time) {
	cause, certificates := d.plan.EarlyRenewals()
	// Do not log the cause of a future renewal yet, because the cause may go away before then.
	if d.plan.At.After(latest(now, status.CooldownUntil)) {
		cause = ""
	}
	if cause != "" && cause != d.loggedEarlyCause {
		d.Log.Warn("renewing early", "cause", string(cause), "certificates", certificates)
	}
	d.loggedEarlyCause = cause
	line := d.statusLine(status, next, now)
	if line == d.lastStatusLine {
		return
	}
	d.lastStatusLine = line
	d.Supervisor.Status(line)
	d.Log.Info(line)
}

func (d *Daemon) statusLine(status *agent.Status, next, now time.Time) string {
	validity := "no certificates are installed"
	switch expiry := status.EarliestExpiry(); {
	case expiry.IsZero():
	case now.After(expiry):
		validity = "a certificate expired at " + termsafe.Time(expiry)
	default:
		validity = "certificates valid until " + termsafe.Time(expiry)
	}
	switch {
	case now.Before(status.ValidFrom()):
		return fmt.Sprintf("waiting for the clock to be set: it shows %s, before an installed certificate becomes valid", termsafe.Time(now))
	case !next.After(now):
		return validity + "; renewing now"
	case status.CooldownUntil.Equal(next):
		return fmt.Sprintf("%s; a service did not use its new certificate, trying again at %s", validity, termsafe.Time(next))
	}
	return fmt.Sprintf("%s; next renewal at %s", validity, termsafe.Time(next))
}
