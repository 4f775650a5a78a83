// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/settings"
)

// SettingsFlag makes the join command read the host's settings from standard input.
const SettingsFlag = "--settings=-"

const settingsHint = `without SSH, copy the output of "omen settings HOST" to the host, and pass it to the join command with --settings FILE`

// compareSettings records how the settings that a host reports differ from the file.
func (dc *driftCollector) compareSettings(r *report.Report) {
	edited := strings.Join(r.EditedSettings, ", ")
	unlisted := strings.Join(r.UnlistedSettings, ", ")
	differs := r.SettingsDigest != dc.host.Settings.Digest()
	switch {
	case edited != "":
		const hint = `copy the host's value to the fleet file and apply it, or overwrite the value with "omen apply --force"`
		drift := dc.addDrift(true, hint, "%s was edited by hand on the host", edited)
		dc.needsJoin = true // the host refuses a conflict, and names both values
		if dc.options.Force || !differs {
			dc.fixedByJoin = append(dc.fixedByJoin, drift)
		}
	case differs || unlisted != "" && dc.options.Prune:
		dc.needsJoin = true
		dc.fixedByJoin = append(dc.fixedByJoin, dc.addDrift(true, settingsHint+". If the host has them, upgrade the plugin", "the host's settings differ from the file"))
	}
	if unlisted != "" && !dc.options.Prune {
		dc.warnf(`%s still has the setting %s, which is not in the fleet file. To remove it, run "omen apply --prune"`, dc.host.Name, unlisted)
	}
}

// planSettings sets the flags of the join command, and lists everything that they send. r may be nil.
// A host without settings gets no flags, because its omen-agent may be too old for them.
func (c *comparison) planSettings(d *HostDiff, h *Host, r *report.Report) {
	if !d.RunsJoin {
		if d.New && len(h.Settings) > 0 {
			c.diff.Warnings = Union(c.diff.Warnings, "some new hosts have settings: "+settingsHint)
		}
		return
	}
	for _, name := range d.Removals {
		d.addDetail("%s: delete its files and settings, unless its configured service uses them (other programs are not checked)", name)
		d.JoinFlags = append(d.JoinFlags, "--remove="+name)
	}
	hadSettings := r != nil && (r.SettingsDigest != "" || len(r.UnlistedSettings) > 0)
	if hadSettings || len(h.Settings) > 0 {
		d.JoinFlags = append(d.JoinFlags, SettingsFlag)
		d.describeSettings(h.Settings)
	}
	if hadSettings && c.options.Prune {
		d.addDetail("remove the settings that only an earlier file had")
	}
	if len(d.JoinFlags) > 0 && c.options.Prune {
		d.JoinFlags = append(d.JoinFlags, "--prune")
	}
	if len(d.JoinFlags) > 0 && c.options.Force {
		d.addDetail("overwrite hand edits that conflict with the file")
		d.JoinFlags = append(d.JoinFlags, "--force")
	}
}

func (d *HostDiff) describeSettings(set settings.Set) {
	for _, k := range set.Keys() {
		if k.IsCommand() && set[k] != "[]" {
			d.addDetail("run as root: %s = %s", k, set[k])
		} else {
			d.addDetail("set %s = %s", k, set[k])
		}
	}
}

// explainCustomProfiles spells out a new key that is neither a setting nor a known profile, because it
// may be a mistake.
func (c *comparison) explainCustomProfiles(d *HostDiff, h *Host) {
	for _, p := range h.Programs {
		isNew := slices.ContainsFunc(d.AddedNames, func(n CertificateNames) bool { return n.Certificate == p.Name && len(n.Names) == len(p.Names) })
		if !isNew || program.IsBuiltIn(p.Name) || h.HasProfile(p.Name) {
			continue
		}
		if misplacedKeyHint(p.Name) != "" || !strings.Contains(p.Names[0], ".") {
			d.addDetail("%s: a certificate for the DNS name %s, which needs a custom profile %q on the host", p.Name, p.Names[0], p.Name)
		}
		if hint := misplacedKeyHint(p.Name); hint != "" {
			c.diff.Warnings = Union(c.diff.Warnings, fmt.Sprintf("%q is read as the name of a profile, and is not a setting: %s", p.Name, hint))
		} else if builtIn := program.Aliases[p.Name]; builtIn != "" {
			c.diff.Warnings = Union(c.diff.Warnings, fmt.Sprintf("%q is not a built-in profile: did you mean %s?", p.Name, builtIn))
		}
	}
}

// warnAboutIdleAgents names the hosts on which omen-agent may have been stopped. The plan does not start
// it, because operators stop it to pause renewals.
func (c *comparison) warnAboutIdleAgents() {
	var names []string
	for _, h := range c.fleet.Hosts {
		record := c.observed.Hosts[h.Name]
		_, notRenewing := record.LastReport().Alarm("renewal")
		if condition.OfRecord(record) == "" && (notRenewing || condition.IsSilent(record, c.observed.Time)) && !slices.Contains(c.options.NamedHosts, h.Name) {
			names = append(names, h.Name)
		}
	}
	if len(names) > 0 {
		c.warnf(`omen-agent.service is not renewing or not checking in on %s. If it was stopped, "omen apply HOST" starts it`, strings.Join(names, ", "))
	}
}
