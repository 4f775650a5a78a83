// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/lists"
)

// describeServices lists the services that the plan's join or renewals reload, restart or start.
func (c *comparison) describeServices(d *HostDiff, h *fleet.Host, record openbao.Host) {
	r := record.LastReport()
	if !d.RunsJoin && len(d.Renewals) == 0 {
		return
	}
	if record.HasLoggedIn() && (r == nil || r.Settings == nil) {
		d.addServiceEffect("cannot tell which settings change or which services restart: that needs a report from a current omen-agent and plugin")
		return
	}
	if d.firstJoin && r != nil {
		d.addServiceEffect("the last apply failed or was interrupted. If the host did not undo its changes, their services are reloaded or restarted too")
	}
	var profiles []string
	for _, cert := range h.Certificates() {
		profiles = append(profiles, cert.Profile)
	}
	resolved, err := fleet.ResolveSettings(h.Settings, profiles)
	if err != nil {
		c.Add(h.LineOf(""), "", "%v", err)
		return
	}
	diff, _ := c.settingsDiff(h, r)
	renewsAll := diff.Changes("seal", "") || c.documentChangesCertificates(r)
	renewsKeylime := renewsAll || c.changesKeylimeSet(d, h, r, diff)
	for i, cert := range h.Certificates() {
		reported, _ := r.Find(cert.Name)
		isChanged := diff.Changes(settings.Certificate, cert.Profile) || diff.Changes(settings.Profile, cert.Profile) || slices.Contains(d.Renewals, cert.Name)
		action := describeReload(&resolved.Certificates[i], h.Settings)
		isUnknownProfile := !cert.Keylime && !program.IsBuiltIn(cert.Profile) && !h.HasProfile(cert.Profile)
		if isUnknownProfile || hasOwnService(cert.Profile, r, append(h.Settings.Keys(), diff.Remove...)) {
			action = "reload or restart its service, as the host's own settings say"
		}
		isRenewed := isChanged || renewsAll || cert.Keylime && renewsKeylime
		gainsNames := slices.ContainsFunc(d.AddedNames, func(added CertificateNames) bool { return added.Certificate == cert.Name })
		switch {
		case reported.Serial == "" && action != "":
			d.addServiceEffect("%s: %s, or start it if it is stopped", cert.Name, action)
		case reported.Serial == "":
		case !isRenewed && gainsNames && action != "": // a prune has taken its role, and kept its files
			d.addServiceEffect("%s: renew, and %s, if the certificate has missed a change", cert.Name, action)
		case !isRenewed:
		case action == "":
			d.addServiceEffect("%s: renew", cert.Name)
		default:
			d.addServiceEffect("%s: renew, and %s", cert.Name, action)
		}
	}
	if h.PushAgent && renewsKeylime {
		d.addServiceEffect("restart Keylime's push agent, or start it if it is stopped")
	}
	if renewsAll && r != nil && len(r.Certificates) > len(profiles) {
		d.addServiceEffect("renew the host's other certificates too, and reload or restart their services")
	}
	d.describeSecretServices(resolved.Secrets, diff)
}

func (d *HostDiff) addServiceEffect(format string, args ...any) {
	d.ServiceEffects = append(d.ServiceEffects, fmt.Sprintf(format, args...))
}

func (d *HostDiff) describeSecretServices(secrets []config.Secret, diff settings.Diff) {
	for _, s := range secrets {
		if diff.Changes(settings.Secret, s.Name) && s.Service.Action != config.ActionNone {
			d.addServiceEffect("secret %s: %s %s if its files change", s.Name, s.Service.Action, cmp.Or(s.Service.Unit, "its service"))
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
	switch {
	case !c.HasService() || c.Service.Action == config.ActionNone:
		return ""
	case len(c.Service.Reload) > 0 && !c.ReloadsByProfile():
		return "reload " + service + " with " + c.Service.Reload[0]
	case c.Service.Action != config.ActionReload, len(c.Service.Reload) > 0, c.Service.Signal != "":
	case !c.IsBuiltIn(): // only the host knows whether the unit has ExecReload=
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
func (c *comparison) changesKeylimeSet(d *HostDiff, h *fleet.Host, r *report.Report, diff settings.Diff) bool {
	if r == nil {
		return true
	}
	if previous := c.observed.Documents[r.Document]; previous != nil && r.Document != c.observed.Digest && changesMount(r, previous.KeylimeClients, c.observed.KeylimeClients) {
		return true
	}
	changedArgs := slices.Concat(program.FormatExtras(lists.Subtract(h.Extras(), reportedExtras(r)...)), d.NegatedArgs, d.Removals)
	for _, arg := range changedArgs {
		arg = strings.TrimPrefix(arg, program.NegationPrefix)
		if cert, _ := program.CertificateByName(arg); cert.Keylime || arg == program.PushAgent || strings.HasPrefix(arg, program.KeylimeSettingPrefix) {
			return true
		}
	}
	return slices.ContainsFunc(h.Certificates(), func(cert fleet.Certificate) bool {
		_, isConfigured := r.Find(cert.Name)
		return cert.Keylime && (!isConfigured || diff.Changes(settings.Certificate, cert.Profile))
	})
}
