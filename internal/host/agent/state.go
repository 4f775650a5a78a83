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

	memory  *memory
	history history
	store   *systemtrust.Status // nil on a host that leaves the system's trust store alone
}

// SetState is what the disk says about one set.
type SetState struct {
	Name, Folder string
	install.State
	Err error // install.ErrNotInstalled, or why it cannot be read; Generation is -1 then

	set set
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

	unproven, reloading, otherTrust bool // as its set is
	installing                      bool // another process holds the installation lock
	damaged                         bool // a look could not repair its files or its key
	stale                           bool // its service has run since before it was installed
	stranger                        bool // its service presents another certificate
}

// State reads the disk once.
func (a *Agent) State() *State {
	m := a.recall()
	s := &State{Time: a.now(), Status: &Status{Record: m.Record, Sinks: a.sinkStatus(m)}, memory: m}
	s.Authorities = nil // only those of configured certificates
	names := a.roleNames(m)
	for _, one := range a.sets() {
		found := one.read()
		s.addSet(found)
		for _, c := range one.certs {
			s.addCertificate(names[c.Name].of(c), a.Roots(c.Anchor), &found.State)
		}
	}
	if len(s.Certificates) > 0 && !s.Unproven {
		s.NextRenewal = slices.MinFunc(s.Certificates, func(a, b Certificate) int { return a.RenewAt.Compare(b.RenewAt) }).RenewAt
	}
	if len(s.Certificates) == 0 && !s.LastSuccess.IsZero() { // daily: its secrets follow announcements, and its roots their successors
		s.NextRenewal = s.LastSuccess.Add(24 * time.Hour)
	}
	// A longer cooldown is not ours, or the clock was set back.
	if left := m.Cooldown.Until.Sub(s.Time); left > 0 && left <= maxCooldown && m.Cooldown.Configuration == fingerprint(a.config) {
		s.HeldUntil = m.Cooldown.Until
	}
	s.NoTPMKeys, s.Remarks = withoutTPMKeys(a.config.Certificates), append(a.Remarks(), a.notRenewed(names)...)
	if a.systemTrust().InUse() {
		a.addSystemTrust(s)
	}
	if m.Reported.Refused != "" {
		s.Remarks = append(s.Remarks, m.Reported.Refused)
	}
	a.addUnsaved(s)
	s.raiseAlarms()
	if a.isTenant() {
		a.raiseWatched(s)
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

func (s set) read() SetState {
	found, err := s.install.State(s.items)
	if err != nil {
		found = &install.State{Installed: install.Installed{Generation: -1}}
	}
	return SetState{Name: s.name, Folder: s.folder, State: *found, Err: err, set: s}
}

// unreadable returns Err, unless the set is only not installed.
func (s SetState) unreadable() error {
	if errors.Is(s.Err, install.ErrNotInstalled) {
		return nil
	}
	return step.Wrap(StepInstall, "", s.Err)
}

func (s *State) addSet(one SetState) {
	s.uses(one.Name, one.Generation, len(s.Sets) == 0)
	s.Sets = append(s.Sets, one)
	if s.Err == nil && !errors.Is(one.Err, install.ErrDamaged) { // damage is an alarm
		s.Err = one.unreadable()
	}
	s.Unproven, s.Damage = s.Unproven || one.Unproven, append(s.Damage, one.Damage...)
	s.Doubts, s.Down = append(s.Doubts, one.Doubts...), append(s.Down, one.set.services(one.Down)...)
	if one.Reloading != nil {
		s.Reloading = append(s.Reloading, Reloading{one.Name, *one.Reloading, one.ReloadEnded})
	}
}

func (s *State) addCertificate(want *config.Certificate, roots []*x509.Certificate, in *install.State) {
	c := Certificate{
		Certificate: findInstalled(want, in), Profile: want.ProfileName(), Service: want.Serves(), Wanted: want,
		unproven: in.Unproven, reloading: in.Reloading != nil, otherTrust: in.OtherTrust,
	}
	if i := slices.IndexFunc(in.Inspected, func(leaf install.Inspected) bool { return leaf.Name == c.Name && leaf.Missing == nil }); i >= 0 {
		c.Leaf = &in.Inspected[i]
	}
	if c.RenewAt = renewAt(c, roots, s.Time); c.reloading {
		c.RenewAt = latest(c.RenewAt, s.Time.Add(reloadTime))
	}
	if want.Usage() != config.Root {
		c.Key = describeKey(want, c.Certificate, s.Auto[c.Name])
		s.addAuthorities(c.Name, roots)
	}
	s.Certificates = append(s.Certificates, c)
}

// findInstalled returns only the names of a certificate that is not installed.
func findInstalled(want *config.Certificate, in *install.State) install.Certificate {
	name := want.Name
	if want.Usage() == config.Root {
		name = strings.TrimSuffix(keylime.RootFile, ".crt")
	}
	for _, c := range in.Certificates {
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
		end := c.NotBefore.Add(min(c.Wanted.TTL.Duration, c.NotAfter.Sub(c.NotBefore)))
		return issuer.RenewAt(c.NotBefore, end).Add(-issuer.Earlier(c.NotBefore, end, c.Serial))
	case len(roots) > 0 && c.Serial == probe.Serial(roots[0]) && c.NotAfter.Equal(roots[0].NotAfter):
		return now.Add(24 * time.Hour)
	}
	return time.Time{}
}

// addAuthorities takes the CAs of a certificate's last renewal, else the root that lasts longest.
func (s *State) addAuthorities(name string, roots []*x509.Certificate) {
	if known := s.memory.Authorities[name]; known != nil {
		put(&s.Authorities, name, known)
	} else if len(roots) > 0 {
		longest := slices.MaxFunc(roots, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		put(&s.Authorities, name, []trust.Authority{trust.AuthorityOf(longest)})
	}
}

// cooldown returns the length of one that begins now. It leaves a few attempts before a
// certificate expires.
func (s *State) cooldown() time.Duration {
	if s.FirstEnd().IsZero() {
		return maxCooldown
	}
	return min(max(s.Left(s.Time)/4, minCooldown), maxCooldown)
}

// Survey looks up the services of the set, and Keylime's settings.
func (s SetState) Survey(ctx context.Context) install.Survey {
	return s.set.install.Survey(ctx, s.set.items)
}

// SurveyAgent examines the Keylime agent of the set. It returns nil if the set has none.
func (s SetState) SurveyAgent(ctx context.Context) (*install.AgentSurvey, error) {
	return s.set.install.SurveyAgent(ctx, s.set.items)
}

// Verify puts every question to the services of the set on this host. A look only makes a handshake.
func (s SetState) Verify(ctx context.Context) []install.Finding {
	return s.set.install.Verify(ctx, s.set.items)
}

// Verify verifies all sets, and asks about Keylime's agents on other hosts, which it may reactivate.
// The findings are complete even with an error, which is a *StepError of step probe.
func (s *State) Verify(ctx context.Context) (findings []install.Finding, err error) {
	for _, one := range s.Sets {
		if len(one.set.certs) == 0 { // the host has no certificate
			continue
		}
		findings = append(findings, one.Verify(ctx)...)
		if one.set.ofKeylime() {
			findings = append(findings, one.set.install.Attested(ctx, one.set.items)...)
		}
	}
	stored := s.VerifyStore()
	all := slices.Concat(findings, stored)
	for _, f := range findings {
		if f.Err != nil && f.Agent != "" {
			return all, step.Wrap(StepProbe, f.Certificate, fmt.Errorf("check of Keylime agent %s failed: %s: %w", f.Agent, f.Check, f.Err))
		}
		if f.Err != nil {
			return all, step.Wrap(StepProbe, f.Certificate, fmt.Errorf("a service does not present what is installed: %s: %w", f.Check, f.Err))
		}
	}
	return all, each(stored, func(f install.Finding) error { return step.Wrap(StepProbe, f.Certificate, f.Err) })
}
