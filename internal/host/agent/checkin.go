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

// lookedReport is the report of one look.
type lookedReport struct {
	*report.Report
	at time.Time
}

// noteReport keeps the report of a look for the next check-in. Services that start or reload get
// their time first: after a power cut, a fleet would report twice for nothing.
func (a *Agent) noteReport(s *State) {
	if a.Version == "" || s.Soon {
		return
	}
	r, last := a.reportOf(s), s.memory.Reported
	a.looked.Store(&lookedReport{r, s.Time})
	s.News = last.Refused == "" && !reflect.DeepEqual(r, last.Report)
}

// LastLogin returns when this host last renewed or read its names, zero if it never has.
func (a *Agent) LastLogin() time.Time {
	m := a.recall()
	last := m.LastSuccess
	for _, names := range a.roleNames(m) {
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
	r, refused := a.logInForSecrets(ctx)
	if refused != nil {
		_ = a.secrets().ReloadServices(ctx) // of what was unsealed late, or written before a crash
		return errors.Join(refused, err)
	}
	session := r.session
	if a.recall().Host != session.Host { // it was renamed
		a.remember(func(m *memory) { m.Host = session.Host })
	}
	for _, c := range a.config.Certificates {
		_, failed := a.Named(ctx, session, &c)
		failed = step.Wrap(StepSign, c.Name, failed)
		err = errors.Join(err, failed)
	}
	_ = a.secrets().ReloadServices(ctx) // its failures are logged, and are alarms
	if news := a.nextReport(); news != nil {
		if failed := a.sendNews(ctx, session, news); !errors.Is(failed, errNoReports) {
			err = errors.Join(err, failed)
		}
	}
	if failed := a.reportIfRestored(ctx, session); !errors.Is(failed, errNoReports) {
		err = errors.Join(err, failed)
	}
	return err
}

// nextReport returns the report of the last look, nil if a renewal knew better. The secrets are
// reported as they are now.
func (a *Agent) nextReport() (r *report.Report) {
	m := a.recall()
	if last := a.looked.Load(); last != nil && !m.LastAttempt.After(last.at) {
		r = last.Report
	}
	if r := cmp.Or(r, m.Reported.Report); r != nil && a.HasSecrets() {
		return a.withSecrets(r)
	}
	return r
}

// Report asks the services, logs in, and sends the report, even if OpenBao should have it.
func (a *Agent) Report(ctx context.Context) (*report.Report, error) {
	s := a.State()
	a.askServices(ctx, s)
	session, _, err := a.TryLogin(ctx)
	if err != nil {
		return nil, err
	}
	r := a.reportOf(s)
	return r, step.Wrap(StepLogin, "", a.send(ctx, session, r))
}
