// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"crypto/x509"
	"reflect"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/lists"
)

// describeServices lists the services that the plan's join or renewals reload, restart or start.
func (p *hostPlanner) describeServices(step *Step, v visit, roles *rolePlan) {
	r := p.record.LastReport()
	if !v.joins && len(v.renewals) == 0 {
		return
	}
	if p.record.HasLoggedIn() && (r == nil || r.Settings == nil) {
		step.announce(aboutServices, "cannot tell which settings change or which services restart: that needs a report from a current omen-agent and plugin")
		return
	}
	if p.firstJoin && r != nil {
		step.announce(aboutServices, "the last apply failed or was interrupted. If the host did not undo its changes, their services are reloaded or restarted too")
	}
	resolved, err := fleet.ResolveSettings(p.host.Settings, p.profiles())
	if err != nil {
		p.Add(p.host.LineOf(""), "", "%v", err)
		return
	}
	diff, _ := p.settingsDiff(p.host, r)
	renewsAll := diff.Changes("seal", "") || p.documentChangesCertificates(r)
	renewsKeylime := renewsAll || p.changesKeylimeSet(v, r, diff)
	for i, cert := range p.host.Certificates() {
		reported, _ := r.Find(cert.Name)
		isChanged := diff.Changes(settings.Certificate, cert.Profile) || diff.Changes(settings.Profile, cert.Profile) || slices.Contains(v.renewals, cert.Name)
		action := describeReload(&resolved.Certificates[i], p.host.Settings)
		isUnknownProfile := !cert.Keylime && !program.IsBuiltIn(cert.Profile) && !p.host.HasProfile(cert.Profile)
		if isUnknownProfile || hasOwnService(cert.Profile, r, append(p.host.Settings.Keys(), diff.Remove...)) {
			action = "reload or restart its service, as the host's own settings say"
		}
		isRenewed := isChanged || renewsAll
		if cert.Keylime && renewsKeylime {
			isRenewed = true
		}
		gainsNames := slices.ContainsFunc(roles.added, func(added CertificateNames) bool { return added.Certificate == cert.Name })
		isInstalled := reported.Serial != ""
		switch {
		case action == "":
			if isInstalled && isRenewed {
				step.announce(aboutServices, "%s: renew", cert.Name)
			}
		case !isInstalled:
			step.announce(aboutServices, "%s: %s, or start it if it is stopped", cert.Name, action)
		case isRenewed:
			step.announce(aboutServices, "%s: renew, and %s", cert.Name, action)
		case gainsNames: // a prune has taken its role, and kept its files
			step.announce(aboutServices, "%s: renew, and %s, if the certificate has missed a change", cert.Name, action)
		}
	}
	if p.host.PushAgent && (renewsKeylime || slices.Contains(v.renewals, program.PushAgentName)) {
		step.announce(aboutServices, "restart Keylime's push agent, or start it if it is stopped")
	}
	switch others := p.unlistedCertificates(); {
	case renewsAll && len(others) > 0:
		step.announce(aboutServices, "renew the host's other certificates too, and reload or restart their services")
	case renewsKeylime && slices.ContainsFunc(others, v.keepsInKeylimeSet):
		step.announce(aboutServices, "renew the host's other Keylime certificates too, and restart their services")
	}
	describeSecretServices(step, resolved.Secrets, diff)
}

// unlistedCertificates returns the certificates that the host reports, and that the file neither lists
// nor replaces.
func (p *hostPlanner) unlistedCertificates() []report.Certificate {
	if p.record.Report == nil {
		return nil
	}
	return lists.Filter(p.record.Report.Certificates, func(c report.Certificate) bool {
		return !p.listsCertificate(p.host.Name, c.Name) && !p.isReplacedByPushAgent(c.Name)
	})
}

// keepsInKeylimeSet reports whether a certificate is one of Keylime's, and stays on the host.
func (v visit) keepsInKeylimeSet(reported report.Certificate) bool {
	cert, _ := program.CertificateByName(reported.Name)
	_, isProfile := program.Find(reported.Name) // verifier-client goes with verifier
	return cert.Keylime && isProfile && !slices.Contains(v.removals, reported.Name)
}

func describeSecretServices(step *Step, secrets []config.Secret, diff settings.Diff) {
	for _, s := range secrets {
		if diff.Changes(settings.Secret, s.Name) && s.Service.Action != config.ActionNone {
			step.announce(aboutServices, "secret %s: %s %s if its files change", s.Name, s.Service.Action, cmp.Or(s.Service.Unit, "its service"))
		}
	}
}

// describeReload returns a phrase such as "restart its service", or "" for no action. It names a unit only
// if the file does, because the units of built-in profiles differ between distributions.
func describeReload(c *config.Certificate, set settings.Set) string {
	service := "its service"
	for _, table := range []string{settings.Certificate, settings.Profile} {
		if set[settings.Key{Table: table, Name: c.ProfileName(), Sub: "service", Field: "unit"}] != "" {
			service = cmp.Or(c.Service.Unit, service)
		}
	}
	reloadsByUnit := c.Service.Action == config.ActionReload && len(c.Service.Reload) == 0 && c.Service.Signal == ""
	switch {
	case !c.HasService() || c.Service.Action == config.ActionNone:
		return ""
	case len(c.Service.Reload) > 0 && !c.ReloadsByProfile():
		return "reload " + service + " with " + c.Service.Reload[0]
	case reloadsByUnit && !c.IsBuiltIn(): // only the host knows whether the unit has ExecReload=
		return "reload " + service + " (by a restart, if it cannot reload)"
	}
	return cmp.Or(c.Service.Action, config.ActionRestart) + " " + service
}

// hasOwnService reports whether the host has a file for a profile, or service keys other than known.
func hasOwnService(profile string, r *report.Report, known []settings.Key) bool {
	return r != nil && slices.ContainsFunc(r.Settings, func(s report.Setting) bool {
		k, err := settings.ParseKey(s.Key)
		if err != nil {
			return s.Key == settings.Profile+"."+profile
		}
		return k.Table != settings.Secret && k.Name == profile && k.Sub == "service" && !slices.Contains(known, k)
	})
}

// documentChangesCertificates reports whether the current join document gives a host another server,
// mount or root. Another listener CA renews nothing.
func (c *comparison) documentChangesCertificates(r *report.Report) bool {
	if r == nil || r.Document == c.observed.Digest {
		return false
	}
	previous := c.observed.Documents[r.Document]
	if previous == nil {
		return true
	}
	adjusted, current := *previous, c.observed.Document
	adjusted.ServerCA = current.ServerCA
	adjusted.KeylimeClients = current.KeylimeClients
	adjusted.PKI = current.PKI
	return !reflect.DeepEqual(adjusted, current) || changesMount(r, &previous.PKI, &current.PKI)
}

// changesMount is false after a rotation that the host has followed by itself.
func changesMount(r *report.Report, previous, current *joindoc.Mount) bool {
	if previous == nil || current == nil {
		return previous != current
	}
	return previous.Path != current.Path || slices.ContainsFunc(slices.Concat(previous.Roots(), current.Roots()), func(root *x509.Certificate) bool {
		return slices.Contains(r.Roots, report.Digest(root.Raw)) != slices.ContainsFunc(current.Roots(), root.Equal)
	})
}

// changesKeylimeSet reports whether the host renews all of Keylime's certificates, which form one set.
func (p *hostPlanner) changesKeylimeSet(v visit, r *report.Report, diff settings.Diff) bool {
	if r == nil {
		return true
	}
	if previous := p.observed.Documents[r.Document]; previous != nil && r.Document != p.observed.Digest && changesMount(r, previous.KeylimeClients, p.observed.KeylimeClients) {
		return true
	}
	changedArgs := slices.Concat(program.FormatExtras(lists.Subtract(p.host.Extras(), reportedExtras(r)...)), v.negatedArgs, v.removals)
	for _, arg := range changedArgs {
		arg = strings.TrimPrefix(arg, program.NegationPrefix)
		if cert, _ := program.CertificateByName(arg); cert.Keylime || arg == program.PushAgent || strings.HasPrefix(arg, program.KeylimeSettingPrefix) {
			return true
		}
	}
	return slices.ContainsFunc(p.host.Certificates(), func(cert fleet.Certificate) bool {
		_, isConfigured := r.Find(cert.Name)
		return cert.Keylime && (!isConfigured || diff.Changes(settings.Certificate, cert.Profile))
	})
}
