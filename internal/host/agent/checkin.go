// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/report"
)

// pendingReport is the report that a reconcile pass has prepared for the next check-in.
type pendingReport struct {
	*report.Report
	createdAt time.Time
}

// queueReport builds a report from s and stores it for the next check-in. While services are starting or
// reloading, it reports only a new state of attest_programs, because every host would otherwise send two
// needless reports after a power failure.
func (a *Agent) queueReport(s *State) {
	if a.Version == "" {
		return
	}
	last := s.saved.Reported
	var r *report.Report
	if s.RecheckSoon {
		r = withNewProgramsState(last.Report, s.programs, s.imaGap)
	} else {
		r = a.buildReport(s)
	}
	if r == nil {
		return
	}
	a.pendingReport.Store(&pendingReport{r, s.Time})
	s.ReportChanged = last.Refused == "" && !reflect.DeepEqual(r, last.Report)
}

// withNewProgramsState returns a copy of r with the given state, or nil if that state is unknown or no news.
// The Keylime agent starts late after a boot, and "omen status" must not ask for another reboot meanwhile.
func withNewProgramsState(r *report.Report, state report.ProgramsState, gap report.IMAGap) *report.Report {
	if r == nil || state == "" {
		return nil
	}
	if state == r.Programs && gap == r.IMAGap {
		return nil
	}
	changed := *r
	changed.Programs = state
	changed.IMAGap = gap
	return &changed
}

// LastLogin returns when this host last renewed its certificates or read their PKI roles from
// OpenBao. It returns the zero time if the host has done neither.
func (a *Agent) LastLogin() time.Time {
	saved := a.loadState()
	last := saved.LastSuccess
	for _, names := range a.cachedRoleNames(saved) {
		last = latest(last, names.Read)
	}
	return last
}

// AwaitsRenewal reports whether the last renewal has failed, or no renewal has stored a certificate yet.
func (a *Agent) AwaitsRenewal() bool {
	if a.loadState().Failure != nil {
		return true
	}
	return len(a.config.Certificates) > 0 && !slices.ContainsFunc(a.sets(), a.hasGenerations)
}

// HasSecrets reports whether agent.toml configures any secrets.
func (a *Agent) HasSecrets() bool { return len(a.config.Secrets) > 0 }

// CheckIn logs in between renewals, fetches the secrets, and sends the pending report if it has
// changed. It also reads the allowed names from the host's PKI roles, so that the next reconcile
// pass can compare them with the installed certificates. A secret that fails raises an alarm, but
// does not cause an error. A restriction does, so that the next check-in follows soon.
func (a *Agent) CheckIn(ctx context.Context) error {
	// Poll the CAs before the login, so that even a host whose login is rejected follows a CA
	// rotation.
	err := a.trustTracker().Poll(ctx)
	r, loginErr := a.logInForSecrets(ctx)
	a.recordCheckIn(ctx, loginErr)
	if loginErr != nil {
		// Services may still need a reload for secrets that were unsealed late or written before a
		// crash.
		_ = a.secrets().ReloadServices(ctx)
		return errors.Join(loginErr, err)
	}
	session := r.session
	if a.loadState().Host != session.Host { // the host was renamed
		a.updateStateOrWarn(func(saved *stateFile) { saved.Host = session.Host })
	}
	for _, c := range a.config.Certificates {
		_, namesErr := a.ResolveNames(ctx, session, &c)
		namesErr = step.Wrap(StepSign, c.Name, namesErr)
		err = errors.Join(err, namesErr)
	}
	_ = a.secrets().ReloadServices(ctx) // failures are logged and raised as alarms
	if next := a.nextReport(ctx); next != nil {
		sendErr := a.sendReportIfChanged(ctx, session, next)
		if !errors.Is(sendErr, errReportsUnsupported) {
			err = errors.Join(err, sendErr)
		}
	}
	resendErr := a.lookUpCertificates(ctx, session)
	if !errors.Is(resendErr, errReportsUnsupported) {
		err = errors.Join(err, resendErr)
	}
	if !IsRestricted(err) {
		restrictionErr := CheckRestriction(session)
		err = errors.Join(err, restrictionErr)
	}
	return err
}

// recordCheckIn saves the result of a login, if it differs from the saved result.
func (a *Agent) recordCheckIn(ctx context.Context, loginErr error) {
	previous := a.loadState().CheckInFailure
	var failure checkInFailure
	if loginErr != nil {
		failure = checkInFailure{Since: cmp.Or(previous.Since, a.now()), Message: loginErr.Error(), Hint: a.Hint(loginErr)}
	}
	if ctx.Err() == nil && failure.Message != previous.Message {
		a.saveCheckInNews(func(saved *stateFile) {
			saved.CheckInFailure = failure
			saved.noteLogin(loginErr == nil, loginErr)
		})
	}
}

func (a *Agent) saveCheckInNews(update func(*stateFile)) {
	a.updateStateOrWarn(update)
	if a.OnCheckInNews != nil {
		a.OnCheckInNews()
	}
}

// nextReport returns the report to send at a check-in, or nil if there is nothing to send. It
// ignores a pending report that is older than the last renewal attempt. It always fills in the
// current state of the secrets.
func (a *Agent) nextReport(ctx context.Context) (r *report.Report) {
	saved := a.loadState()
	if last := a.pendingReport.Load(); last != nil && !saved.LastAttempt.After(last.createdAt) {
		r = last.Report
	}
	if base := cmp.Or(r, saved.Reported.Report); base != nil && a.HasSecrets() {
		return a.withCurrentSecrets(a.assessSecrets(ctx), base)
	}
	return r
}

// Report logs in, probes the services, and sends a report even if it has not changed.
func (a *Agent) Report(ctx context.Context) (*report.Report, error) {
	session, _, err := a.TryLogin(ctx)
	a.recordCheckIn(ctx, err)
	s := a.State() // includes what the login has shown
	observed := a.observe(ctx, s, probeAndRecord)
	a.inspectTPM(ctx, s)
	if err != nil {
		return nil, err
	}
	s.assess(observed)
	r := a.buildReport(s)
	return r, step.Wrap(StepLogin, "", a.sendReport(ctx, session, r))
}
