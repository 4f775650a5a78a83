// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/host/systemtrust"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/issuer"
)

// State is everything that the agent knows about a host at one point in time. [Agent.State] fills
// in Time, Status, Sets and Err from the disk, and never waits for a service. [Agent.Reconcile]
// fills in the rest.
type State struct {
	Time    time.Time
	*Status            // the part that "omen-agent status" prints
	Sets    []SetState // Keylime's set comes first
	Err     error      // error from the first certificate set that cannot be read

	Served        map[string]bool // probe results, keyed by the names of the probed certificates
	TPM           *host.Condition // nil if the TPM is unavailable
	Next          Plan            // the next renewal
	RecheckSoon   bool            // whether the next reconcile pass should run soon
	ReportChanged bool            // whether OpenBao's copy of the report is out of date

	saved       *stateFile
	history     history
	programs    report.ProgramsState // set by an assessment
	imaGap      report.IMAGap        // set with programs
	notes       []string             // kinds; see [State.note]
	backup      *report.Backup       // set by an assessment
	systemTrust *systemtrust.Status  // nil on a host that does not use the system trust store
}

// SetState is the state of one certificate set on disk.
type SetState struct {
	Name, Dir string
	install.State
	Err error // install.ErrNotInstalled or a read error; Generation is -1 if Err is set

	set certSet
}

// Certificate is the state of a configured certificate on disk. Its Serial is empty if it is not
// installed.
type Certificate struct {
	install.Certificate
	Key     KeyStatus `json:"key"`
	Profile string    `json:"profile"`
	Service string    `json:"service"` // service that presents or reads the certificate
	RenewAt time.Time `json:"renew_at,omitzero"`
	// Observed is set only by an assessment of the host.
	Observed observed.State `json:"observed,omitempty"`

	Config *config.Certificate `json:"-"` // configuration, with the cached names from the PKI role
	Leaf   *install.Inspected  `json:"-"` // nil for a root, or if the certificate is not installed

	lacksFiles                           bool // its directory is missing, or a file that it needs is missing or damaged
	interrupted, reloading, trustChanged bool // copied from the certificate's set
	installing                           bool // another process holds the installation lock
	damaged                              bool // the reconcile pass could not repair the files or the key
	serviceStale                         bool // the service was started before this certificate was installed
	revoked                              bool // a check-in has found the certificate to be revoked
	wrongCertServed                      bool // the service presents a different certificate
}

// State reads the host's current state from disk.
func (a *Agent) State() *State {
	saved := a.loadState()
	s := &State{Time: a.now(), Status: &Status{Record: saved.Record, Sinks: a.sinkStatuses(saved)}, saved: saved}
	s.Authorities = nil // rebuilt below for the configured certificates only
	if failed := saved.FailedCertificates; len(failed) > 0 && !slices.ContainsFunc(failed, func(name string) bool { return a.certificate(name) != nil }) {
		s.Failure = nil // its certificates have left the configuration
	}
	names := a.cachedRoleNames(saved)
	for _, set := range a.sets() {
		state := set.readState()
		s.addSet(state)
		for _, c := range set.certs {
			s.addCertificate(names[c.Name].applyTo(c), a.Roots(c.Anchor), &state.State)
		}
	}
	if len(s.Certificates) > 0 && !s.Interrupted {
		s.NextRenewal = slices.MinFunc(s.Certificates, func(a, b Certificate) int { return a.RenewAt.Compare(b.RenewAt) }).RenewAt
	}
	// A host without certificates still renews daily. That reseals its secrets to announced PCR
	// values, and updates its roots during a CA rotation.
	if len(s.Certificates) == 0 && !s.LastSuccess.IsZero() {
		s.NextRenewal = s.LastSuccess.Add(24 * time.Hour)
	}
	// Ignore a cooldown that ends more than maxCooldown from now. That can happen only if the file
	// was edited or the clock was set back.
	if remaining := saved.Cooldown.Until.Sub(s.Time); remaining > 0 && remaining <= maxCooldown && saved.Cooldown.Configuration == fingerprint(a.config) {
		s.CooldownUntil = saved.Cooldown.Until
	}
	s.NoTPMKeys = listTPMKeyLimitations(a.config.Certificates)
	s.Warnings = append(a.Warnings(), a.unrenewableCertWarnings(names)...)
	if a.systemTrust().InUse() {
		a.addSystemTrust(s)
	}
	if saved.Reported.Refused != "" {
		s.Warnings = append(s.Warnings, saved.Reported.Refused)
	}
	a.addUnsavedFailure(s)
	s.Secrets = a.secrets().Status(saved.State)
	s.raiseAlarms()
	if a.isTenant() {
		a.raiseKeylimeAlarms(s)
	}
	s.raiseSecretAlarms()
	a.raiseLoginKeyAlarms(s)
	a.raisePackagesAlarm(s)
	return s
}

// Status returns the Status part of the current State.
func (a *Agent) Status() (*Status, error) {
	s := a.State()
	return s.Status, s.Err
}

func (s certSet) readState() SetState {
	state, err := s.installer.State(s.items)
	if err != nil {
		state = &install.State{Generation: -1}
	}
	return SetState{Name: s.name, Dir: s.dir, State: *state, Err: err, set: s}
}

// readError returns s.Err, or nil if s.Err only means that the certificate set is not installed.
func (s SetState) readError() error {
	if errors.Is(s.Err, install.ErrNotInstalled) {
		return nil
	}
	return step.Wrap(StepInstall, "", s.Err)
}

func (s *State) addSet(setState SetState) {
	s.setGeneration(setState.Name, setState.Generation, len(s.Sets) == 0)
	s.Sets = append(s.Sets, setState)
	if s.Err == nil && !errors.Is(setState.Err, install.ErrDamaged) { // a damaged set raises an alarm instead of an error
		s.Err = setState.readError()
	}
	s.Interrupted = s.Interrupted || setState.Unproven
	s.Damage = append(s.Damage, setState.Damage...)
	s.Unverified = append(s.Unverified, setState.Doubts...)
	s.Down = append(s.Down, setState.set.serviceNames(setState.Down)...)
	if setState.Reloading != nil {
		s.Reloading = append(s.Reloading, Reloading{setState.Name, *setState.Reloading, setState.ReloadEnded})
	}
}

func (s *State) addCertificate(want *config.Certificate, roots []*x509.Certificate, installed *install.State) {
	c := Certificate{
		Certificate: findInstalled(want, installed), Profile: want.ProfileName(), Service: want.ConsumerName(), Config: want,
		interrupted: installed.Unproven, reloading: installed.Reloading != nil, trustChanged: installed.OtherTrust,
	}
	c.lacksFiles = installed.NoFolder || slices.ContainsFunc(installed.Damage, func(d install.Damage) bool { return d.Invalidates(c.Name) })
	if i := slices.IndexFunc(installed.Inspected, func(leaf install.Inspected) bool { return leaf.Name == c.Name && leaf.Missing == nil }); i >= 0 {
		c.Leaf = &installed.Inspected[i]
	}
	c.RenewAt = renewAt(c, roots, s.Time)
	if c.reloading {
		c.RenewAt = latest(c.RenewAt, s.Time.Add(reloadRecheckInterval))
	}
	if want.Usage() != config.UsageRoot {
		c.Key = describeKey(want, c.Certificate, s.KeyModeReasons[c.Name])
		c.revoked = slices.Contains(s.saved.Revoked, c.Serial)
		s.addAuthorities(c.Name, roots)
	}
	s.Certificates = append(s.Certificates, c)
}

// findInstalled returns the installed certificate that matches want. If the certificate is not
// installed, the result contains only its name and common name.
func findInstalled(want *config.Certificate, installed *install.State) install.Certificate {
	name := want.Name
	if want.Usage() == config.UsageRoot {
		name = strings.TrimSuffix(keylime.RootFile, ".crt")
	}
	for _, c := range installed.Certificates {
		if c.Name == name {
			c.Name = want.Name
			return c
		}
	}
	return install.Certificate{Name: want.Name, CommonName: want.CommonName}
}

// renewAt returns the regular renewal time of a certificate. The zero time means immediately.
//
// A root is due if it differs from the first root in its anchor file. For other certificates, the
// lifetime is capped at the configured TTL, because an adopted certificate may be valid for years.
func renewAt(c Certificate, roots []*x509.Certificate, now time.Time) time.Time {
	switch {
	case c.Serial == "":
	case c.Config.Usage() != config.UsageRoot:
		expiry := c.NotBefore.Add(min(c.Config.TTL.Duration, c.NotAfter.Sub(c.NotBefore)))
		return issuer.RenewAt(c.NotBefore, expiry).Add(-issuer.RenewalJitter(c.NotBefore, expiry, c.Serial))
	case len(roots) > 0 && c.Serial == probe.Serial(roots[0]) && c.NotAfter.Equal(roots[0].NotAfter):
		return now.Add(24 * time.Hour)
	}
	return time.Time{}
}

// addAuthorities adds the CA chain of the named certificate to s, as recorded at its last renewal.
// If no chain was recorded, it adds the root that expires last.
func (s *State) addAuthorities(name string, roots []*x509.Certificate) {
	if recorded := s.saved.Authorities[name]; recorded != nil {
		setMapEntry(&s.Authorities, name, recorded)
	} else if len(roots) > 0 {
		lastToExpire := slices.MaxFunc(roots, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		setMapEntry(&s.Authorities, name, []trust.Authority{trust.AuthorityOf(lastToExpire)})
	}
}

// cooldownDuration returns the duration of a cooldown that starts now. The duration leaves time for
// a few more attempts before the first certificate expires.
func (s *State) cooldownDuration() time.Duration {
	if s.EarliestExpiry().IsZero() {
		return maxCooldown
	}
	return min(max(s.RemainingValidity(s.Time)/4, minCooldown), maxCooldown)
}

// Survey examines the services that use the certificate set, and Keylime's settings.
func (s SetState) Survey(ctx context.Context) install.Survey {
	return s.set.installer.Survey(ctx, s.set.items)
}

// SurveyAgent examines the Keylime agent that uses the certificate set. It returns nil if there is
// no such agent.
func (s SetState) SurveyAgent(ctx context.Context) (*install.AgentSurvey, error) {
	return s.set.installer.SurveyAgent(ctx, s.set.items)
}

// Verify runs all checks against the local services that use the certificate set. A reconcile pass,
// by contrast, only performs a TLS handshake.
func (s SetState) Verify(ctx context.Context) []install.Finding {
	return s.set.installer.Verify(ctx, s.set.items)
}

// Verify verifies all certificate sets. It also checks the attestation of Keylime agents on other
// hosts, and may reactivate those agents. Any error is a [*StepError] for [StepProbe]. The findings
// are complete even if there is an error.
func (s *State) Verify(ctx context.Context) (findings []install.Finding, err error) {
	for _, setState := range s.Sets {
		if len(setState.set.certs) == 0 { // placeholder set of a host without certificates
			continue
		}
		findings = append(findings, setState.Verify(ctx)...)
		if setState.set.isKeylime() {
			findings = append(findings, setState.set.installer.Attested(ctx, setState.set.items)...)
		}
	}
	storeFindings := s.VerifySystemTrust()
	allFindings := slices.Concat(findings, storeFindings)
	for _, f := range findings {
		if f.Err != nil && f.Agent != "" {
			return allFindings, step.Wrap(StepProbe, f.Certificate, fmt.Errorf("check of Keylime agent %s failed: %s: %w", f.Agent, f.Check, f.Err))
		}
		if f.Err != nil {
			return allFindings, step.Wrap(StepProbe, f.Certificate, fmt.Errorf("the check %q failed: %w", f.Check, f.Err))
		}
	}
	return allFindings, forEach(storeFindings, func(f install.Finding) error { return step.Wrap(StepProbe, f.Certificate, f.Err) })
}
