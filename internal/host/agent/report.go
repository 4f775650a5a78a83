// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/safefs"
)

// reported is the last report that OpenBao has stored.
type reported struct {
	Host    string         `json:"host,omitempty"`
	Report  *report.Report `json:"report,omitempty"`
	Refused string         `json:"refused,omitempty"` // why it did not take the next one
}

// reportTimeout is how long a finished renewal waits for OpenBao to store the report.
const reportTimeout = 10 * time.Second

// rootsReportTimeout also covers a login, for which a slow TPM may have to create its EK.
const rootsReportTimeout = time.Minute

// report tells OpenBao how a renewal has ended, if its token still lives. Otherwise, and after an
// error, the next check-in does.
func (r *renewal) report(ctx context.Context, outcome *Outcome) {
	a := r.agent
	if a.Version != "" && r.session == nil && outcome != nil && a.config.HasPushAgent() && !a.Lasting {
		a.reportRoots(ctx)
		return
	}
	if a.Version == "" || r.session == nil || time.Now().After(r.session.Ends) || ctx.Err() != nil {
		return
	}
	s := r.stateAfter(outcome)
	for _, c := range s.Certificates { // the renewal has just asked its services, and no others
		last, _ := s.memory.Reported.Report.Find(reportedName(c.Wanted))
		switch {
		case s.inDoubt(c) || c.reloading:
		case slices.Contains(r.done, c.Name) && canBeAsked(c.Wanted):
			put(&s.Served, c.Name, true)
		case last.Serial == c.Serial && last.State != report.NotAsked:
			put(&s.Served, c.Name, last.State == report.Served)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	if err := a.sendNews(ctx, r.session, a.reportOf(s)); err != nil {
		a.log.Debug("cannot send the report", "error", err)
	}
}

// reportRoots logs in only to report. A push agent's host has no certificate, so its renewal has no
// session. The daemon leaves this to its next check-in.
func (a *Agent) reportRoots(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, rootsReportTimeout)
	defer cancel()
	if _, err := a.Report(ctx); err != nil {
		a.log.Debug("cannot send the report", "error", err)
	}
}

// stateAfter returns the state to report after a renewal. A command that has renewed all certificates
// knows what is installed without reading the disk. That shortcut has no alarms, so a host with
// secrets or quarantines does not take it: a renewal does not end their alarms.
func (r *renewal) stateAfter(o *Outcome) *State {
	a := r.agent
	hasOtherAlarms := a.HasSecrets() || a.config.Keylime.Quarantine
	if o == nil || a.Lasting || a.systemTrust().InUse() || hasOtherAlarms || len(o.Renewed) < len(a.config.Certificates) {
		return a.State()
	}
	s := &State{Status: &Status{Doubts: o.Doubts}, memory: a.recall()}
	for _, one := range r.sets {
		s.Sets = append(s.Sets, SetState{State: install.State{Roots: a.wantedRoots(one)}, set: one})
	}
	for _, installed := range o.Certificates {
		if wanted := a.certificate(installed.Name); wanted != nil {
			s.Certificates = append(s.Certificates, Certificate{Certificate: installed, Wanted: wanted})
		}
	}
	return s
}

// reportOf returns what OpenBao is told of a State.
func (a *Agent) reportOf(s *State) *report.Report {
	r := &report.Report{Version: a.Version, Document: a.document(), Secrets: a.reportSecrets(), Quarantines: a.config.Keylime.Quarantine}
	r.PushAgent, r.KeylimeSettings = a.config.HasPushAgent(), a.config.Keylime.Settings()
	for _, c := range s.Certificates {
		if c.Wanted.Usage() != config.Root {
			r.Certificates = append(r.Certificates, report.Certificate{Name: reportedName(c.Wanted), Serial: c.Serial, State: s.served(c)})
		}
	}
	slices.SortFunc(r.Certificates, func(a, b report.Certificate) int { return cmp.Compare(a.Name, b.Name) })
	r.Roots = digestsOf(a.installedRoots(s))
	r.TrustsAnyName = s.store != nil && s.store.Profile == program.TrustAnyName
	for _, root := range s.SystemRoots {
		r.SystemRoots = append(r.SystemRoots, root.SHA256)
	}
	for _, one := range s.Alarms { // the most urgent first
		routine := one.Kind == AlarmExpiry && one.Level == alarm.Info // before each renewal
		if _, listed := r.Alarm(string(one.Kind)); !listed && !routine {
			r.Alarms = append(r.Alarms, report.Alarm{Kind: string(one.Kind), Level: one.Level.String(), Since: a.since(s, one.Kind)})
		}
	}
	return r
}

// installedRoots returns the roots that the installed files trust. It leaves out one that some files
// still lack: an operator who sees it goes on to issue from it.
func (a *Agent) installedRoots(s *State) []*x509.Certificate {
	var all, lacking []*x509.Certificate
	for _, one := range s.Sets {
		if all = append(all, one.Roots...); one.Err == nil {
			lacking = append(lacking, trust.Without(a.wantedRoots(one.set), one.Roots)...)
		}
	}
	lacking = append(lacking, a.trust.BlockedRoots()...)
	return trust.Without(all, lacking)
}

// wantedRoots returns the roots that a renewal writes into the files of a set.
func (a *Agent) wantedRoots(s set) (roots []*x509.Certificate) {
	for _, c := range s.certs {
		roots = append(roots, a.Roots(c.Anchor)...)
	}
	if s.ofKeylime() {
		roots = append(roots, a.trust.KeylimeRoots()...)
	}
	return roots
}

// digestsOf returns the digests of certificates, sorted and each once.
func digestsOf(all []*x509.Certificate) (digests []string) {
	for _, cert := range all {
		digests = appendNew(digests, trust.Digest(cert))
	}
	slices.Sort(digests)
	return digests
}

// since returns when an alarm began: earlier reports know, or it begins now.
func (a *Agent) since(s *State, kind AlarmKind) time.Time {
	if known, is := s.memory.Reported.Report.Alarm(string(kind)); is {
		return known.Since
	}
	if last := a.looked.Load(); last != nil {
		if known, is := last.Alarm(string(kind)); is {
			return known.Since
		}
	}
	return s.Time.UTC().Truncate(time.Second)
}

// served says whether a certificate is presented, as far as its service has been asked.
func (s *State) served(c Certificate) report.State {
	switch presented, asked := s.Served[c.Name]; {
	case presented && c.Serial != "": // also if the disk had a doubt before that answer
		return report.Served
	case asked || c.Serial == "" || s.inDoubt(c):
		return report.NotServed
	}
	return report.NotAsked
}

// inDoubt reports that a service which can be asked has never presented its certificate.
func (s *State) inDoubt(c Certificate) bool {
	return canBeAsked(c.Wanted) && slices.ContainsFunc(s.Doubts, func(d install.Doubt) bool { return d.Certificate == c.Name })
}

func canBeAsked(c *config.Certificate) bool {
	return c.Usage() != config.Client && (c.Profile != config.General || c.Service.Probe != "")
}

// reportedName returns the name by which operators know a certificate: the end of its PKI role's.
func reportedName(c *config.Certificate) string {
	if known, is := program.ByProfile(c.ProfileName()); is {
		return known.Name
	}
	_, ofRole, _ := strings.Cut(c.Role, ".")
	return strings.ToLower(cmp.Or(ofRole, c.Name))
}

// document returns the digest of the document by which this host has joined, "" if it has not.
func (a *Agent) document() string {
	folder := filepath.Dir(a.config.OpenBao.CAFile)
	for _, name := range []string{joindoc.File, joindoc.JoiningFile} {
		if text, err := safefs.ReadFile(filepath.Join(folder, name), joindoc.MaxSize); err == nil && filepath.Base(folder) == joindoc.Folder {
			return joindoc.Digest(text)
		}
	}
	return ""
}

// sendNews sends a report unless OpenBao has it.
func (a *Agent) sendNews(ctx context.Context, session *bao.Session, r *report.Report) error {
	if reflect.DeepEqual(a.recall().Reported, reported{Host: session.Host, Report: r}) {
		return nil
	}
	return a.send(ctx, session, r)
}

// errNoReports means that a policy or a plugin does not know reports.
var errNoReports = errors.New("OpenBao does not take the reports of this host") //nolint:staticcheck // a name

// send has OpenBao store a report, and remembers the answer.
func (a *Agent) send(ctx context.Context, session *bao.Session, r *report.Report) error {
	err := a.bao.Report(ctx, session, r)
	if Refused(err) && r.PushAgent { // an older plugin rejects the field, but took this host's reports before
		compatible := *r
		compatible.PushAgent = false
		err = a.bao.Report(ctx, session, &compatible)
	}
	switch {
	case err == nil:
		a.remember(func(m *memory) { m.Reported = reported{Host: session.Host, Report: r} })
		return nil
	case !Refused(err):
		return err
	default:
		hint := "omen apply lets its policy update " + report.Path(a.config.OpenBao.AuthPath, session.Host) + ", which needs a plugin newer than v0.2"
		a.remember(func(m *memory) { m.Reported.Refused = errNoReports.Error() + ": " + hint })
		return fmt.Errorf("%w: %w", errNoReports, err)
	}
}
