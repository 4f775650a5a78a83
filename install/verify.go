// SPDX-License-Identifier: Apache-2.0

package install

import (
	"cmp"
	"context"
	"errors"
	"time"

	"funlab.casa/omen/install/fileset"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/service"
)

// Verify runs every check of the files and the services. It changes nothing and takes no lock.
// Items need neither chain nor key. See Finding.NotChecked for checks that it cannot make.
func (i *Installer) Verify(ctx context.Context, items []Item) (findings []Finding) {
	f := newFound(i)
	defer f.close()
	if err := examine(ctx, f, items); err != nil {
		return []Finding{{Check: checkInstalled, Err: f.site.explainDisk(err)}}
	}
	for _, m := range f.members {
		detail, err := verifyInstalled(f.current, m)
		findings = append(findings, Finding{Certificate: m.item.Name, Check: checkInstalled, Detail: detail, Err: err})
	}
	damage, err := findDamage(f, false)
	if err != nil {
		findings = append(findings, Finding{Check: checkUntouched, Err: err})
	}
	for _, d := range damage {
		findings = append(findings, Finding{Certificate: d.Certificate, Check: checkUntouched, Err: errors.New(d.String())})
	}
	for _, p := range f.programs {
		findings = append(findings, verifyService(ctx, f, p)...)
	}
	return append(findings, attestationNotChecked(f.members)...)
}

// verifyService is checkService, with a finding for each check that it cannot make.
func verifyService(ctx context.Context, f *found, p *program) []Finding {
	findings := checkService(ctx, f, f.current, p)
	for n, finding := range findings {
		switch {
		case finding.Err != nil && (finding.Check == checkServed || finding.Check == checkAlive):
			findings[n].Err = explainRejection(ctx, p, finding.Err)
		case finding.Check == checkAlive && !service.Observable(p.controller):
			findings[n] = notChecked(p.certificate, checkAlive, "the service has no unit and no PID file")
		}
	}
	switch {
	case p.profile.RootOnly:
		findings = append(findings, notChecked(p.certificate, checkRootUsed, "a push agent has no port to connect to"))
	case p.general() && p.address == "":
		findings = append(findings, notChecked(p.certificate, checkServed, "[certificate.service] has no probe address"))
	}
	return findings
}

// checkRootUsed is the counterpart of checkServed for a push agent.
const checkRootUsed = "installed root is in use"

// attestationNotChecked returns a finding if this host is part of Keylime, but Attested has no
// agent to check.
func attestationNotChecked(members []*member) []Finding {
	const where = "; omen hosts shows which hosts are attested"
	if tenant := memberOf(members, keylime.Tenant); tenant != nil {
		if len(tenant.item.Agents) > 0 {
			return nil
		}
		return []Finding{notChecked(tenant.item.Name, checkAgent, "agent.toml lists no agents"+where)}
	}
	for _, profile := range []string{keylime.Agent, keylime.PushAgent, keylime.Verifier} {
		if m := memberOf(members, profile); m != nil {
			return []Finding{notChecked(m.item.Name, checkAgent, "only the tenant's host can query the verifier"+where)}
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
	pair, err := current.pair(m.item.Name)
	if err != nil {
		return "", err
	}
	end := pair.Leaf().NotAfter
	if time.Now().After(end) {
		return "", errors.New("expired " + end.Format(time.RFC3339))
	}
	return "valid until " + end.Format(time.RFC3339), nil
}

// A Survey is what an installation would find on this host, with every obstacle and not only the first.
type Survey struct {
	Services []Surveyed
	Settings []keylime.Finding // of Keylime's configuration
	Errs     []error           // that keep the rest from being examined
}

// Surveyed is one service that reads certificates.
type Surveyed struct {
	Certificate string // name of the one it serves
	Profile     string
	Service     string // unit or command; "" for none
	User        string // that it runs as, or is started as
	Address     string // where it is asked; "" for nowhere
	Missing     error  // it was not found; the rest is empty
	Startable   error  // it would not come back if it were stopped now
	Alive       error  // it does not run
	Version     error  // of an agent of Keylime: too old for an EC key, or not known
}

// Survey examines what is configured. It changes nothing and takes no lock. Items need neither chain
// nor key.
func (i *Installer) Survey(ctx context.Context, items []Item) (s Survey) {
	f := newFound(i)
	defer f.close()
	members, err := judge(withoutBytes(items), f.site.Set)
	if err != nil {
		return Survey{Errs: []error{err}}
	}
	f.findPrograms(ctx, members)
	for _, m := range servers(members) {
		s.Services = append(s.Services, surveyService(ctx, f.site, m))
	}
	s.Errs = f.findOwners()
	if _, s.Settings, err = examineDropIns(f); err != nil {
		s.Errs = append(s.Errs, err)
	}
	return s
}

func surveyService(ctx context.Context, s site, m *member) Surveyed {
	one := Surveyed{Certificate: m.item.Name, Profile: m.profile.Name, Missing: m.missing}
	if p := m.program; p != nil {
		one.Service, one.User, one.Address = p.controller.Name(), p.controller.Account().Name, p.address
		one.Startable, one.Alive = p.controller.Startable(ctx, []string{s.Set.Folder, s.Set.realFolder()}), p.controller.Alive(ctx)
		if m.profile.Name == keylime.Agent {
			one.Version = checkAgentVersion(ctx, s, m)
		}
	}
	return one
}
