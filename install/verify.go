// SPDX-License-Identifier: Apache-2.0

package install

import (
	"cmp"
	"context"
	"errors"
	"time"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/sysquery"
	"funlab.casa/omen/internal/util/termsafe"
)

// Verify runs all checks of the certificate set's files and services. It changes nothing and takes
// no lock. The items do not need a chain or a key. Checks that had to be skipped are identified by
// [Finding.NotChecked].
func (i *Installer) Verify(ctx context.Context, items []Item) (findings []Finding) {
	hs := newHostState(i)
	defer hs.close()
	if err := loadForInspection(ctx, hs, items); err != nil {
		return []Finding{{Check: installedCheck, Err: hs.config.addDiskHint(err)}}
	}
	for _, m := range hs.members {
		detail, err := verifyInstalled(hs.current, m)
		findings = append(findings, Finding{Certificate: m.item.Name, Check: installedCheck, Detail: detail, Err: err})
	}
	damage, err := findDamage(hs, false)
	if err != nil {
		findings = append(findings, Finding{Check: unmodifiedCheck, Err: err})
	}
	for _, d := range damage {
		findings = append(findings, Finding{Certificate: d.Certificate, Check: unmodifiedCheck, Err: errors.New(d.String())})
	}
	for _, svc := range hs.services {
		for _, f := range verifyService(ctx, hs, svc) {
			if f.Check == servedCheck && svc.address != "" {
				f = inspectNames(ctx, hs, svc, f)
			}
			findings = append(findings, f)
		}
	}
	return append(findings, skippedAttestationFindings(hs.members)...)
}

// verifyService is like checkService, but adds a finding for each check that has to be skipped.
func verifyService(ctx context.Context, hs *hostState, svc *managedService) []Finding {
	if service.IsDelayed(ctx, svc.controller) {
		return []Finding{newSkippedFinding(svc.certName, servedCheck, delayNote)}
	}
	findings := checkService(ctx, hs, hs.current, svc)
	for i, finding := range findings {
		switch {
		case finding.Err != nil && (finding.Check == servedCheck || finding.Check == aliveCheck):
			findings[i].Err = explainRejection(ctx, svc, finding.Err)
		case finding.Check == aliveCheck && !service.Observable(svc.controller):
			findings[i] = newSkippedFinding(svc.certName, aliveCheck, "the service has no unit and no PID file")
		}
	}
	switch {
	case svc.profile.RootOnly:
		findings = append(findings, newSkippedFinding(svc.certName, rootInUseCheck, "a push agent has no port to connect to"))
	case svc.isGeneral() && svc.address == "":
		findings = append(findings, newSkippedFinding(svc.certName, servedCheck, "[certificate.service] has no probe address"))
	}
	return findings
}

// delayNote explains [service.IsDelayed].
const delayNote = "the host has just booted, and " + unitfile.Delay + " has yet to start the Keylime agent"

// rootInUseCheck is the equivalent of servedCheck for a push agent.
const rootInUseCheck = "installed root is in use"

// skippedAttestationFindings returns a skipped-check finding if this host is part of Keylime, but
// [Installer.Attested] has no agents to check from here.
func skippedAttestationFindings(members []*member) []Finding {
	const suffix = `; to see which hosts are attested, run "omen hosts"`
	if tenant := findMember(members, keylime.Tenant); tenant != nil {
		if len(tenant.item.Agents) > 0 {
			return nil
		}
		return []Finding{newSkippedFinding(tenant.item.Name, agentAttestedCheck, "agent.toml lists no agents"+suffix)}
	}
	for _, profile := range []string{keylime.Agent, keylime.PushAgent, keylime.Verifier} {
		if m := findMember(members, profile); m != nil {
			return []Finding{newSkippedFinding(m.item.Name, agentAttestedCheck, "only the tenant's host can query the verifier"+suffix)}
		}
	}
	return nil
}

func verifyInstalled(current snapshot, m *member) (detail string, err error) {
	if m.profile.RootOnly {
		roots, err := fileset.Certificates(current.files, keylime.RootFile)
		if err != nil || len(roots) != 1 {
			return "", cmp.Or(err, ErrNotInstalled)
		}
		return "root " + roots[0].Subject.String(), nil
	}
	pair, err := current.keyPair(m.item.Name)
	if err != nil {
		return "", err
	}
	notAfter := pair.Leaf().NotAfter
	if time.Now().After(notAfter) {
		return "", errors.New("expired at " + termsafe.Time(notAfter))
	}
	return "valid until " + termsafe.Time(notAfter), nil
}

// A Survey describes what an installation would find on this host. Unlike an installation, it lists
// every problem instead of stopping at the first.
type Survey struct {
	Services []Surveyed
	Settings []keylime.Finding // problems in Keylime's configuration
	Errs     []error           // errors that prevented further checks
}

// Surveyed describes one service in a [Survey].
type Surveyed struct {
	Certificate string // name of the certificate that the service serves
	Profile     string
	Service     string // unit or command name, if any
	User        string // user that the service runs as, or is started as
	Address     string // probe address, if any
	Missing     error  // set if the service was not found; most fields are then empty
	Startable   error  // set if the service could not be reloaded, or started again after a stop
	Alive       error  // set if the service is not running
	Version     error  // set if a Keylime agent's version is unknown or too old for an EC key
}

// Survey examines the configured services and Keylime's configuration. It changes nothing and takes
// no lock. The items do not need a chain or a key.
func (i *Installer) Survey(ctx context.Context, items []Item) (s Survey) {
	hs := newHostState(i)
	defer hs.close()
	members, err := validateItems(withoutPEM(items), hs.config.Set)
	if err != nil {
		return Survey{Errs: []error{err}}
	}
	hs.findServices(ctx, members)
	for _, m := range membersWithService(members) {
		s.Services = append(s.Services, surveyService(ctx, hs.config, m))
	}
	s.Errs = hs.resolveOwners()
	if _, s.Settings, err = buildDropIns(hs); err != nil {
		s.Errs = append(s.Errs, err)
	}
	return s
}

func surveyService(ctx context.Context, cfg installerConfig, m *member) Surveyed {
	result := Surveyed{Certificate: m.item.Name, Profile: m.profile.Name, Missing: m.serviceErr}
	if svc := m.service; svc != nil {
		result.Service = svc.controller.Name()
		result.User = svc.controller.Account().Name
		result.Address = svc.address
		result.Startable = svc.controller.Startable(ctx, []string{cfg.Set.Folder, cfg.Set.liveDir()})
		if result.Startable == nil {
			result.Startable = checkReloadCommand(svc)
		}
		result.Alive = svc.controller.Alive(ctx)
		if service.IsDelayed(ctx, svc.controller) {
			result.Alive = errhint.Errorf("check again in two minutes", "%w: %s", service.ErrNotRunning, delayNote)
		}
		if m.profile.Name == keylime.Agent && sysquery.WantsVersions(ctx) {
			result.Version = checkAgentVersion(ctx, cfg, m)
		}
	}
	return result
}
