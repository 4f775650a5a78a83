// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/util/errhint"
)

// facts holds what an assessment observes in addition to the files that [Agent.State] reads.
type facts struct {
	services map[string]serviceFacts // keyed by certificate name
	unknown  []error                 // why some services could not be observed
	rootErr  error                   // why the record of the storage root key is unusable
	copyErrs map[string]error        // why the sealed copy of a secret is unusable, keyed by its name
	local    []Alarm                 // from [Agent.LocalChecks]
}

// serviceFacts describes the service of one certificate.
type serviceFacts struct {
	probe *install.Finding // nil if the service was not probed
	unit  service.State    // zero if the service has no unit, or systemd is not running
	// settling is true while the daemon gives a service time to start, or to present its certificate.
	settling bool
}

func (f serviceFacts) isDown() bool {
	return f.unit.Active == "failed" || f.probe != nil && f.probe.Err != nil
}

// Health returns the Status with all alarms. It probes the services, but changes nothing and does not
// open the TPM.
func (a *Agent) Health(ctx context.Context) (*Status, error) {
	s := a.State()
	if errors.Is(s.Err, fs.ErrPermission) && os.Geteuid() != 0 {
		return s.Status, &errhint.Error{Err: s.Err, Hint: "run the command as root"}
	}
	if s.Err == nil {
		s.assess(a.observe(ctx, s, checkPorts))
	}
	return s.Status, s.Err
}

// A probeFunc probes the services of one certificate set.
type probeFunc func(context.Context, SetState) (install.ProbeResults, error)

// probeAndRecord also records on disk that a service has begun to present its certificate.
func probeAndRecord(ctx context.Context, s SetState) (install.ProbeResults, error) {
	return s.set.installer.ProbeServices(ctx, s.set.items)
}

func checkPorts(ctx context.Context, s SetState) (install.ProbeResults, error) {
	if s.Err != nil {
		return install.ProbeResults{}, nil //nolint:nilerr // a missing or damaged set has its own alarm
	}
	findings, err := s.set.installer.CheckPorts(ctx, s.set.items)
	return install.ProbeResults{Served: findings}, err
}

// observe gathers the facts for [State.assess], and adds the results of the probes to s.
func (a *Agent) observe(ctx context.Context, s *State, probeSet probeFunc) *facts {
	f := &facts{services: map[string]serviceFacts{}, copyErrs: map[string]error{}}
	s.observePorts(ctx, f, probeSet)
	units, err := a.unitStates(ctx)
	if err != nil {
		f.unknown = append(f.unknown, fmt.Errorf("cannot check whether the services are running: %w", err))
	}
	for name, unit := range units {
		f.services[name] = serviceFacts{probe: f.services[name].probe, unit: unit}
	}
	root, err := host.ReadRecordedRoot(a.tpm.StateDir)
	f.rootErr = err
	if root == nil && err == nil {
		f.rootErr = fmt.Errorf("%s is damaged or missing", filepath.Join(a.tpm.StateDir, host.RootRecordName))
	}
	for _, secret := range s.Secrets {
		f.copyErrs[secret.Name] = a.secrets().CheckCopy(secret.Name)
	}
	if a.LocalChecks != nil {
		f.local = a.LocalChecks(ctx, s)
	}
	return f
}

func (s *State) observePorts(ctx context.Context, f *facts, probeSet probeFunc) {
	results := make([]install.ProbeResults, len(s.Sets))
	errs := make([]error, len(s.Sets))
	var group sync.WaitGroup
	for i, setState := range s.Sets {
		probeThis := probeSet
		if setState.Reloading != nil { // the installation is not finished, so record nothing
			probeThis = checkPorts
			s.RecheckSoon = true
		}
		group.Go(func() { results[i], errs[i] = probeThis(ctx, setState) })
	}
	group.Wait()
	for i, result := range results {
		if errs[i] != nil {
			f.unknown = append(f.unknown, fmt.Errorf("cannot check which certificates the services of set %s use: %w", s.Sets[i].Name, errs[i]))
		}
		s.updateCertificates(result.Stale, func(c *Certificate) { c.serviceStale = true })
		for _, finding := range slices.Concat(result.Served, result.Unverified) {
			s.updateCertificates([]string{finding.Certificate}, func(c *Certificate) { s.addProbe(f, c, finding) })
		}
	}
}

func (s *State) addProbe(f *facts, c *Certificate, finding install.Finding) {
	isThis := func(d install.UnverifiedCertificate) bool { return d.Certificate == c.Name }
	isUnverified := slices.ContainsFunc(s.Unverified, isThis)
	if isUnverified && finding.PortClosed() { // the service has not been set up yet
		return
	}
	f.services[c.Name] = serviceFacts{probe: &finding}
	if c.reloading {
		return
	}
	setMapEntry(&s.Served, c.Name, finding.Err == nil)
	// If the last renewal could not make a service present its certificate, another would not help.
	c.wrongCertServed = !isUnverified && errors.As(finding.Err, new(*probe.WrongLeafError))
	if finding.Err == nil {
		s.Unverified = slices.DeleteFunc(s.Unverified, isThis)
	}
}

// unitStates returns the states of the certificates' systemd units, keyed by certificate name.
func (a *Agent) unitStates(ctx context.Context) (map[string]service.State, error) {
	var names, units []string
	for _, c := range a.config.Certificates {
		if unit := c.UnitName(); unit != "" {
			names = append(names, c.Name)
			units = append(units, unit)
		}
	}
	if len(units) == 0 {
		return map[string]service.State{}, nil
	}
	states, err := service.States(ctx, units)
	byName := map[string]service.State{}
	for i, state := range states {
		byName[names[i]] = state
	}
	return byName, err
}

// allowSettling marks the services that have been down for less than settleTime, and requests an
// early reconcile pass for them. Only the daemon can wait, so commands report a fault at once.
func (a *Agent) allowSettling(s *State, f *facts) {
	previous := a.history.probeFailingSince
	a.history.probeFailingSince = nil
	for _, c := range s.Certificates {
		svc := f.services[c.Name]
		if !svc.isDown() || c.reloading {
			continue
		}
		since := cmp.Or(previous[c.Name], s.Time)
		setMapEntry(&a.history.probeFailingSince, c.Name, since)
		if s.Time.Sub(since) < settleTime {
			svc.settling = true
			f.services[c.Name] = svc
			s.RecheckSoon = true
		}
	}
}
