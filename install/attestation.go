// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"syscall"

	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/util/errhint"
)

// CheckAttestation returns an error if a setting of the administrator defeats [Installer.Attestation].
// It changes nothing. An installation only logs such settings, so that certificates are still renewed.
func (i *Installer) CheckAttestation(ctx context.Context, items []Item) error {
	f := newFound(i)
	defer f.close()
	f.findPrograms(ctx, knownMembers(f, items)) // the installation reports a missing service
	var findings []keylime.Finding
	for _, m := range f.members {
		planned, err := planComponent(ctx, f, m.profile)
		if err != nil {
			return err
		}
		findings = append(findings, planned.findings...)
	}
	return keylime.Stopping(findings)
}

// EnableAttestation enables the systemd units of the services that [Installer.Attestation] covers.
func (i *Installer) EnableAttestation(ctx context.Context, items []Item) error {
	f := newFound(i)
	defer f.close()
	f.findPrograms(ctx, knownMembers(f, items))
	var units []string
	for _, m := range servers(f.members) {
		if !i.Attestation.Covers(m.profile.Name) {
			continue
		}
		if m.missing != nil {
			return m.wrap(m.missing)
		}
		unit, isUnit := m.program.controller.(*service.Unit)
		if !isUnit {
			continue
		}
		status, err := unit.Status(ctx)
		if err != nil {
			return err
		}
		if !status.Enabled {
			units = append(units, unit.Name())
		}
	}
	if len(units) == 0 {
		return nil
	}
	return service.Enable(ctx, units)
}

// mustStart reports whether a stopped service is started because attestation needs it.
func (f *found) mustStart(p *program) bool {
	return f.site.StartAttestation && f.site.Attestation.Covers(p.profile.Name) && p.before.stopped()
}

// componentPlan holds the changes to one Keylime component that attestation needs.
type componentPlan struct {
	settings []keylime.Setting
	findings []keylime.Finding
	newUUID  bool // the agent gets its UUID from the EK
}

func planComponent(ctx context.Context, f *found, profile keylime.Profile) (plan componentPlan, err error) {
	if !f.site.Attestation.Covers(profile.Name) {
		return plan, nil
	}
	var environment, local []string
	p := programOf(f.programs, profile.Service)
	if p != nil {
		environment = p.controller.Environment()
	}
	for _, m := range f.members {
		local = append(local, m.profile.Name)
	}
	plan.settings, plan.findings, err = f.site.Attestation.Settings(f.site.Root, profile, environment, local)
	if err != nil || p == nil || profile.Name != keylime.Agent && profile.Name != keylime.PushAgent {
		return plan, err
	}
	id, err := profile.ReadIdentity(f.site.Root, environment)
	if err != nil {
		return plan, err
	}
	switch {
	case id.UUID != keylime.StockUUID:
		plan.findings = append(plan.findings, id.Findings()...)
	case id.Fixed:
		plan.findings = append(plan.findings, stockUUIDFinding())
	case id.Kept:
		plan.settings = append(plan.settings, keylime.KeepStockUUID())
	case mayHaveRegistered(ctx, f, p, id):
		plan.settings = append(plan.settings, keylime.KeepStockUUID())
		plan.findings = append(plan.findings, stockUUIDFinding())
	default:
		plan.newUUID = true
	}
	return plan, nil
}

// mayHaveRegistered reports false only for an agent that has never run, or has only tried a
// registrar on this host that does not exist.
func mayHaveRegistered(ctx context.Context, f *found, agent *program, id keylime.Identity) bool {
	if agent.address != "" && mayListen(ctx, agent.address) { // a pull agent listens only after it has registered
		return true
	}
	if !id.HasRun {
		return false
	}
	if !keylime.IsLoopback(id.Registrar) || memberOf(f.members, keylime.Registrar) != nil {
		return true
	}
	_, port, err := serverIn(f.site, agent.profile, keylime.Registrar, agent.controller.Environment())
	return err != nil || mayListen(ctx, probe.Address(id.Registrar, port))
}

func mayListen(ctx context.Context, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	return !errors.Is(probe.Listens(ctx, address), syscall.ECONNREFUSED)
}

func stockUUIDFinding() keylime.Finding {
	const hint = `if another host has registered with that UUID, set uuid = "hash_ek" in this agent's configuration and renew`
	return keylime.Finding{Key: "uuid", Err: errhint.Errorf(hint, "the Keylime agent keeps the stock UUID %s, because it may have registered with it", keylime.StockUUID)}
}
