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
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/x509util"
)

// facts holds what an assessment observes in addition to the files that [Agent.State] reads.
type facts struct {
	services map[string]serviceFacts // keyed by certificate name, or by [secretKey]
	unknown  []error                 // why some services could not be observed
	rootErr  error                   // why the record of the storage root key is unusable
	copyErrs map[string]error        // why the sealed copy of a secret is unusable, keyed by its name
	local    []Alarm                 // from [Agent.LocalChecks]
	unlisted unlistedSurvey

	confinement *Confinement
	otherJobs   []string // from [Agent.ConflictingJobs]

	programFilesErr error
}

// Health returns the Status with all alarms. It probes the services, but changes nothing and does not
// open the TPM.
func (a *Agent) Health(ctx context.Context) (*Status, error) {
	s := a.State()
	if errors.Is(s.Err, fs.ErrPermission) && os.Geteuid() != 0 {
		return s.Status, &errhint.Error{Err: s.Err, Hint: "run the command as root"}
	}
	if s.Err == nil {
		s.saved.NotOutdated = nil // the operator asks about the present, so probe every unlisted service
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
	f := new(facts)
	s.observePorts(ctx, f, probeSet)
	for _, c := range s.Certificates {
		f.observeUnit(ctx, c.Name, UnitOf(c.Config), c.Config.Service.Unit == "")
	}
	a.observeUnlistedServices(ctx, s, f)
	a.observeSecrets(ctx, f)
	f.confinement = a.Confinement(ctx, s)
	f.otherJobs = a.otherJobs(ctx)
	f.programFilesErr = a.observeProgramFiles(ctx, s)
	s.backup = a.observeBackup(ctx)
	if service.DelayLasts() { // the Keylime agent cannot be probed yet
		s.RecheckSoon = true
	}
	if a.LocalChecks != nil {
		f.local = a.LocalChecks(ctx, s)
	}
	return f
}

// observeSecrets gathers the facts about the secrets' services and about unsealing.
func (a *Agent) observeSecrets(ctx context.Context, f *facts) {
	root, err := host.ReadRecordedRoot(a.tpm.StateDir)
	f.rootErr = err
	if root == nil && err == nil {
		f.rootErr = fmt.Errorf("%s is damaged or missing", filepath.Join(a.tpm.StateDir, host.RootRecordName))
	}
	for _, secret := range a.config.Secrets {
		setMapEntry(&f.copyErrs, secret.Name, a.secrets().CheckCopy(secret.Name))
		f.observeUnit(ctx, secretKey(secret.Name), secret.Service.Unit, false)
	}
}

// secretKey keeps the name of a secret apart from the names of the certificates.
func secretKey(name string) string { return program.SecretPrefix + name }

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
			for _, name := range s.Sets[i].set.names() {
				setMapEntry(&f.services, name, serviceFacts{isIncomplete: true})
			}
		}
		s.updateCertificates(result.Stale, func(c *Certificate) { c.serviceStale = true })
		for _, finding := range slices.Concat(result.Served, result.Unverified, result.Closed) {
			s.updateCertificates([]string{finding.Certificate}, func(c *Certificate) { s.addProbe(f, c, finding) })
		}
	}
}

func (s *State) addProbe(f *facts, c *Certificate, finding install.Finding) {
	isThis := func(d install.UnverifiedCertificate) bool { return d.Certificate == c.Name }
	isUnverified := slices.ContainsFunc(s.Unverified, isThis)
	if reason, isSkipped := finding.NotChecked(); isSkipped {
		if !isUnverified {
			s.Unverified = append(s.Unverified, install.UnverifiedCertificate{Certificate: c.Name, Reason: reason})
		}
		return
	}
	setMapEntry(&f.services, c.Name, serviceFacts{probe: &finding})
	if c.reloading {
		return
	}
	setMapEntry(&s.Served, c.Name, finding.Err == nil)
	// If the last renewal could not make a service present its certificate, another is unlikely to help. A
	// retry is still worth its reload if the service reads the managed files, and its certificate has expired.
	mayRetry := !isUnverified || errors.As(finding.Err, new(x509util.ExpiredPredecessorError))
	c.wrongCertServed = mayRetry && errors.As(finding.Err, new(*probe.WrongLeafError))
	if finding.Err == nil {
		s.Unverified = slices.DeleteFunc(s.Unverified, isThis)
	}
}

// observeUnit adds the state of a systemd unit to the facts of a service. unit may be empty.
func (f *facts) observeUnit(ctx context.Context, key, unit string, isGuessed bool) {
	if unit == "" {
		return
	}
	svc := f.services[key]
	svc.isUnitGuessed = isGuessed
	states, err := service.States(ctx, []string{unit})
	if err != nil {
		svc.isIncomplete = true
		f.unknown = append(f.unknown, fmt.Errorf("cannot check whether the services are running: %w", err))
	}
	if len(states) > 0 {
		svc.unit = states[0]
	}
	setMapEntry(&f.services, key, svc)
}

// allowSettling marks the services that have been down for less than settleTime, and requests an
// early reconcile pass for them. Only the daemon can wait, so commands report a fault at once.
func (a *Agent) allowSettling(s *State, f *facts) {
	previous := a.history.probeFailingSince
	a.history.probeFailingSince = nil
	for key, svc := range f.services {
		isReloading := slices.ContainsFunc(s.Certificates, func(c Certificate) bool { return c.Name == key && c.reloading })
		if !svc.isDown(s.Time) || isReloading {
			continue
		}
		since := cmp.Or(previous[key], s.Time)
		setMapEntry(&a.history.probeFailingSince, key, since)
		if s.Time.Sub(since) < settleTime {
			svc.settling = true
			f.services[key] = svc
			s.RecheckSoon = true
		}
	}
}
