// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"time"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/host/step"
)

// pendingReport is the report of one look.
type pendingReport struct {
	*report.Report
	createdAt time.Time
}

// queueReport keeps the report of a look for the next check-in. Services that start or reload get
// their time first: after a power cut, a fleet would report twice for nothing.
func (a *Agent) queueReport(s *State) {
	if a.Version == "" || s.Soon {
		return
	}
	r, last := a.buildReport(s), s.saved.Reported
	a.pendingReport.Store(&pendingReport{r, s.Time})
	s.News = last.Refused == "" && !reflect.DeepEqual(r, last.Report)
}

// LastLogin returns when this host last renewed or read its names, zero if it never has.
func (a *Agent) LastLogin() time.Time {
	saved := a.loadState()
	last := saved.LastSuccess
	for _, names := range a.cachedRoleNames(saved) {
		last = latest(last, names.Read)
	}
	return last
}

// HasSecrets reports that agent.toml names secrets.
func (a *Agent) HasSecrets() bool { return len(a.config.Secrets) > 0 }

// CheckIn logs in between renewals. It fetches the secrets, and reads the names in the host's PKI
// roles, which the next look compares with what is installed. It sends the report of the last look
// if that is new. A failed secret raises an alarm and returns no error.
func (a *Agent) CheckIn(ctx context.Context) error {
	err := a.trustTracker().Poll(ctx) // first: a host whose login is refused follows too
	r, loginErr := a.logInForSecrets(ctx)
	if loginErr != nil {
		_ = a.secrets().ReloadServices(ctx) // of what was unsealed late, or written before a crash
		return errors.Join(loginErr, err)
	}
	session := r.session
	if a.loadState().Host != session.Host { // it was renamed
		a.updateStateOrWarn(func(saved *stateFile) { saved.Host = session.Host })
	}
	for _, c := range a.config.Certificates {
		_, stepErr := a.Named(ctx, session, &c)
		stepErr = step.Wrap(StepSign, c.Name, stepErr)
		err = errors.Join(err, stepErr)
	}
	_ = a.secrets().ReloadServices(ctx) // its failures are logged, and are alarms
	if next := a.nextReport(); next != nil {
		if stepErr := a.sendReportIfChanged(ctx, session, next); !errors.Is(stepErr, errReportsUnsupported) {
			err = errors.Join(err, stepErr)
		}
	}
	if stepErr := a.reportIfRestored(ctx, session); !errors.Is(stepErr, errReportsUnsupported) {
		err = errors.Join(err, stepErr)
	}
	return err
}

// nextReport returns the report of the last look, nil if a renewal knew better. The secrets are
// reported as they are now.
func (a *Agent) nextReport() (r *report.Report) {
	saved := a.loadState()
	if last := a.pendingReport.Load(); last != nil && !saved.LastAttempt.After(last.createdAt) {
		r = last.Report
	}
	if r := cmp.Or(r, saved.Reported.Report); r != nil && a.HasSecrets() {
		return a.withSecrets(r)
	}
	return r
}

// Report asks the services, logs in, and sends the report, even if OpenBao should have it.
func (a *Agent) Report(ctx context.Context) (*report.Report, error) {
	s := a.State()
	a.probeServices(ctx, s)
	session, _, err := a.TryLogin(ctx)
	if err != nil {
		return nil, err
	}
	r := a.buildReport(s)
	return r, step.Wrap(StepLogin, "", a.sendReport(ctx, session, r))
}
