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
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/host/systemtrust"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/issuer"
)

// State is all that is known about a host at one moment. [Agent.State] reads the first part from
// the disk, and never waits for a service. [Agent.Look] adds the second.
type State struct {
	Time    time.Time
	*Status            // what omen-agent status prints
	Sets    []SetState // Keylime's first
	Err     error      // of the first set that cannot be read

	Served map[string]bool // whether a certificate's service presents it; absent if none can be asked
	TPM    *host.Condition // nil if the TPM cannot be asked
	Next   Plan            // the next renewal
	Soon   bool            // something has to be looked at again before long
	News   bool            // OpenBao has another report than this State gives

	saved       *stateFile
	history     history
	systemTrust *systemtrust.Status // nil on a host that leaves the system's trust store alone
}

// SetState is what the disk says about one set.
type SetState struct {
	Name, Folder string
	install.State
	Err error // install.ErrNotInstalled, or why it cannot be read; Generation is -1 then

	set certSet
}

// Certificate is a configured certificate as it is on the disk. Without a serial it is not installed.
type Certificate struct {
	install.Certificate
	Key     KeyStatus `json:"key"`
	Profile string    `json:"profile"`
	Service string    `json:"service"` // what serves it or reads it
	RenewAt time.Time `json:"renew_at,omitzero"`

	Wanted *config.Certificate `json:"-"` // with the names that its PKI role had last
	Leaf   *install.Inspected  `json:"-"` // nil for a root, and if it is not installed

	interrupted, reloading, trustChanged bool // as its set is
	installing                           bool // another process holds the installation lock
	damaged                              bool // a look could not repair its files or its key
	serviceStale                         bool // its service has run since before it was installed
	wrongCertServed                      bool // its service presents another certificate
}

// State reads the disk once.
func (a *Agent) State() *State {
	saved := a.loadState()
	s := &State{Time: a.now(), Status: &Status{Record: saved.Record, Sinks: a.sinkStatus(saved)}, saved: saved}
	s.Authorities = nil // only those of configured certificates
	names := a.cachedRoleNames(saved)
	for _, setState := range a.sets() {
		state := setState.readState()
		s.addSet(state)
		for _, c := range setState.certs {
			s.addCertificate(names[c.Name].applyTo(c), a.Roots(c.Anchor), &state.State)
		}
	}
	if len(s.Certificates) > 0 && !s.Unproven {
		s.NextRenewal = slices.MinFunc(s.Certificates, func(a, b Certificate) int { return a.RenewAt.Compare(b.RenewAt) }).RenewAt
	}
	if len(s.Certificates) == 0 && !s.LastSuccess.IsZero() { // daily: its secrets follow announcements, and its roots their successors
		s.NextRenewal = s.LastSuccess.Add(24 * time.Hour)
	}
	// A longer cooldown is not ours, or the clock was set back.
	if remaining := saved.Cooldown.Until.Sub(s.Time); remaining > 0 && remaining <= maxCooldown && saved.Cooldown.Configuration == fingerprint(a.config) {
		s.HeldUntil = saved.Cooldown.Until
	}
	s.NoTPMKeys, s.Remarks = listTPMKeyLimitations(a.config.Certificates), append(a.Remarks(), a.notRenewedWarnings(names)...)
	if a.systemTrust().InUse() {
		a.addSystemTrust(s)
	}
	if saved.Reported.Refused != "" {
		s.Remarks = append(s.Remarks, saved.Reported.Refused)
	}
	a.addUnsavedFailure(s)
	s.raiseAlarms()
	if a.isTenant() {
		a.raiseKeylimeAlarms(s)
	}
	if len(a.config.Secrets) > 0 {
		a.addSecrets(s)
	}
	return s
}

// Status returns that part of the State.
func (a *Agent) Status() (*Status, error) {
	s := a.State()
	return s.Status, s.Err
}

func (s certSet) readState() SetState {
	state, err := s.installer.State(s.items)
	if err != nil {
		state = &install.State{Installed: install.Installed{Generation: -1}}
	}
	return SetState{Name: s.name, Folder: s.dir, State: *state, Err: err, set: s}
}

// readError returns Err, unless the set is only not installed.
func (s SetState) readError() error {
	if errors.Is(s.Err, install.ErrNotInstalled) {
		return nil
	}
	return step.Wrap(StepInstall, "", s.Err)
}

func (s *State) addSet(setState SetState) {
	s.setGeneration(setState.Name, setState.Generation, len(s.Sets) == 0)
	s.Sets = append(s.Sets, setState)
	if s.Err == nil && !errors.Is(setState.Err, install.ErrDamaged) { // damage is an alarm
		s.Err = setState.readError()
	}
	s.Unproven, s.Damage = s.Unproven || setState.Unproven, append(s.Damage, setState.Damage...)
	s.Doubts, s.Down = append(s.Doubts, setState.Doubts...), append(s.Down, setState.set.serviceNames(setState.Down)...)
	if setState.Reloading != nil {
		s.Reloading = append(s.Reloading, Reloading{setState.Name, *setState.Reloading, setState.ReloadEnded})
	}
}

func (s *State) addCertificate(want *config.Certificate, roots []*x509.Certificate, installed *install.State) {
	c := Certificate{
		Certificate: findInstalled(want, installed), Profile: want.ProfileName(), Service: want.Serves(), Wanted: want,
		interrupted: installed.Unproven, reloading: installed.Reloading != nil, trustChanged: installed.OtherTrust,
	}
	if i := slices.IndexFunc(installed.Inspected, func(leaf install.Inspected) bool { return leaf.Name == c.Name && leaf.Missing == nil }); i >= 0 {
		c.Leaf = &installed.Inspected[i]
	}
	if c.RenewAt = renewAt(c, roots, s.Time); c.reloading {
		c.RenewAt = latest(c.RenewAt, s.Time.Add(reloadRecheckInterval))
	}
	if want.Usage() != config.Root {
		c.Key = describeKey(want, c.Certificate, s.Auto[c.Name])
		s.addAuthorities(c.Name, roots)
	}
	s.Certificates = append(s.Certificates, c)
}

// findInstalled returns only the names of a certificate that is not installed.
func findInstalled(want *config.Certificate, installed *install.State) install.Certificate {
	name := want.Name
	if want.Usage() == config.Root {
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

// renewAt returns the regular time of a renewal; zero is at once. A root is due if it is not the
// first of its anchor. An adopted certificate may last years, but is due when ours would be.
func renewAt(c Certificate, roots []*x509.Certificate, now time.Time) time.Time {
	switch {
	case c.Serial == "":
	case c.Wanted.Usage() != config.Root:
		expiry := c.NotBefore.Add(min(c.Wanted.TTL.Duration, c.NotAfter.Sub(c.NotBefore)))
		return issuer.RenewAt(c.NotBefore, expiry).Add(-issuer.Earlier(c.NotBefore, expiry, c.Serial))
	case len(roots) > 0 && c.Serial == probe.Serial(roots[0]) && c.NotAfter.Equal(roots[0].NotAfter):
		return now.Add(24 * time.Hour)
	}
	return time.Time{}
}

// addAuthorities takes the CAs of a certificate's last renewal, else the root that lasts longest.
func (s *State) addAuthorities(name string, roots []*x509.Certificate) {
	if known := s.saved.Authorities[name]; known != nil {
		setKey(&s.Authorities, name, known)
	} else if len(roots) > 0 {
		longest := slices.MaxFunc(roots, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		setKey(&s.Authorities, name, []trust.Authority{trust.AuthorityOf(longest)})
	}
}

// cooldownDuration returns the length of one that begins now. It leaves a few attempts before a
// certificate expires.
func (s *State) cooldownDuration() time.Duration {
	if s.FirstEnd().IsZero() {
		return maxCooldown
	}
	return min(max(s.Left(s.Time)/4, minCooldown), maxCooldown)
}

// Survey looks up the services of the set, and Keylime's settings.
func (s SetState) Survey(ctx context.Context) install.Survey {
	return s.set.installer.Survey(ctx, s.set.items)
}

// SurveyAgent examines the Keylime agent of the set. It returns nil if the set has none.
func (s SetState) SurveyAgent(ctx context.Context) (*install.AgentSurvey, error) {
	return s.set.installer.SurveyAgent(ctx, s.set.items)
}

// Verify puts every question to the services of the set on this host. A look only makes a handshake.
func (s SetState) Verify(ctx context.Context) []install.Finding {
	return s.set.installer.Verify(ctx, s.set.items)
}

// Verify verifies all sets, and asks about Keylime's agents on other hosts, which it may reactivate.
// The findings are complete even with an error, which is a *StepError of step probe.
func (s *State) Verify(ctx context.Context) (findings []install.Finding, err error) {
	for _, setState := range s.Sets {
		if len(setState.set.certs) == 0 { // the host has no certificate
			continue
		}
		findings = append(findings, setState.Verify(ctx)...)
		if setState.set.isKeylime() {
			findings = append(findings, setState.set.installer.Attested(ctx, setState.set.items)...)
		}
	}
	storeFindings := s.VerifyStore()
	all := slices.Concat(findings, storeFindings)
	for _, f := range findings {
		if f.Err != nil && f.Agent != "" {
			return all, step.Wrap(StepProbe, f.Certificate, fmt.Errorf("check of Keylime agent %s failed: %s: %w", f.Agent, f.Check, f.Err))
		}
		if f.Err != nil {
			return all, step.Wrap(StepProbe, f.Certificate, fmt.Errorf("a service does not present what is installed: %s: %w", f.Check, f.Err))
		}
	}
	return all, forEach(storeFindings, func(f install.Finding) error { return step.Wrap(StepProbe, f.Certificate, f.Err) })
}
