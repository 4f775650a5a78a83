// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/lists"
)

// SettingsFlag makes the join command read the host's settings from standard input.
const SettingsFlag = "--settings=-"

// planSettings sets the flags of the join command, and describes what they change. r may be nil.
// A host without settings gets no flags, because its omen-agent may be too old for them.
func (c *comparison) planSettings(d *HostDiff, h *fleet.Host, r *report.Report) {
	if !d.RunsJoin {
		if d.New && len(h.Settings) > 0 {
			c.diff.Warnings = lists.Union(c.diff.Warnings, "some new hosts have settings: "+settingsHint)
		}
		return
	}
	// A join that was killed may have added settings and certificates that the host has not reported.
	mayHaveMore := d.firstJoin && r != nil && r.Settings != nil
	for _, lost := range d.RemovedNames {
		_, isProfile := program.Find(lost.Certificate)
		if mayHaveMore && c.options.Prune && isProfile && d.certificateNames[lost.Certificate] == nil {
			d.Removals = lists.Union(d.Removals, lost.Certificate)
		}
	}
	for _, name := range d.Removals {
		c.describeRemoval(d, name, r)
		d.JoinFlags = append(d.JoinFlags, "--remove="+name)
	}
	hadSettings := r != nil && (r.SettingsDigest != "" || len(r.UnlistedSettings) > 0)
	if hadSettings || mayHaveMore || len(h.Settings) > 0 {
		d.JoinFlags = append(d.JoinFlags, SettingsFlag)
		c.describeSettings(d, h, r)
	}
	if hadSettings && r.Settings == nil && c.options.Prune {
		d.addDetail("remove the settings that only an earlier file had")
	}
	if len(d.JoinFlags) > 0 && c.options.Prune {
		d.JoinFlags = append(d.JoinFlags, "--prune")
	}
	if len(d.JoinFlags) > 0 && c.options.Force {
		d.addDetail("overwrite any hand edit that conflicts with the file")
		d.JoinFlags = append(d.JoinFlags, "--force")
	}
}

func (c *comparison) describeSettings(d *HostDiff, h *fleet.Host, r *report.Report) {
	diff, current := c.settingsDiff(h, r)
	for _, k := range h.Settings.Keys() {
		line := k.String() + " = " + h.Settings[k]
		if k.IsCommand() && h.Settings[k] != "[]" {
			line += " (runs as root)"
		}
		switch {
		case slices.Contains(diff.Conflicts, k):
			d.addDetail(`adopt %s. The key was set by hand, so another value needs "%s"`, line, forceCommand(h))
		case diff.Set[k] == "":
		case r == nil || r.Settings == nil:
			d.addDetail("set %s", line)
		case current[k] == "":
			d.addDetail("add %s", line)
		default:
			d.addDetail("change %s", line)
		}
	}
	for _, k := range diff.Remove {
		if k.Table == settings.Secret || !slices.Contains(d.Removals, k.Name) {
			d.addDetail("remove %s", k)
		}
	}
	for _, k := range diff.Released {
		d.addDetail("leave %s to the host, where it was edited by hand", k)
	}
	for _, k := range slices.Concat(diff.Set.Keys(), diff.Remove) {
		_, isInstalled := r.Find(k.Name)
		if isInstalled && r.Settings != nil && h.Runs(k.Name) && (k.Field == "directory" || k.Field == "folder") {
			d.addDetail("%s: another directory deletes the old files, which needs --prune and a stopped service", k.Name)
		}
	}
}

func (c *comparison) describeRemoval(d *HostDiff, name string, r *report.Report) {
	const unchecked = " (other programs are not checked)"
	action := "delete its files and settings"
	if successor := d.successors[name]; successor != "" {
		action = "hand its files over to " + successor + " if the directory and the unit are the same. Otherwise, " + action
	}
	switch {
	case r == nil || r.Settings == nil:
		d.addDetail("%s: delete its files and settings, unless the host finds them in use. An older omen-agent probes only the first name, so upgrade it first", name)
	case isKnownWithoutService(name, r):
		d.addDetail("%s: %s, because it has no service"+unchecked, name, action)
	case c.options.Force:
		d.addDetail("%s: %s, unless its service presents the certificate"+unchecked, name, action)
	default:
		d.addDetail("%s: %s, unless its service is running"+unchecked, name, action)
	}
}

// isKnownWithoutService reports whether neither a certificate's profile nor the host names a service.
func isKnownWithoutService(name string, r *report.Report) bool {
	if _, isReported := r.Find(name); !isReported || hasOwnService(name, r, nil) {
		return false
	}
	if !program.IsBuiltIn(name) {
		return true
	}
	cert, _ := program.CertificateByName(name)
	resolved, err := fleet.ResolveSettings(nil, []string{cert.Profile})
	return err == nil && !resolved.Certificates[0].HasService()
}

// explainCustomProfiles spells out a new key that is neither a setting nor a known profile, because it
// may be a mistake.
func (c *comparison) explainCustomProfiles(d *HostDiff, h *fleet.Host) {
	for _, p := range h.Programs {
		isNew := slices.ContainsFunc(d.AddedNames, func(n CertificateNames) bool { return n.Certificate == p.Name && len(n.Names) == len(p.Names) })
		if !isNew || program.IsBuiltIn(p.Name) || h.HasProfile(p.Name) {
			continue
		}
		if fleet.MisplacedKeyHint(p.Name) != "" || !strings.Contains(p.Names[0], ".") {
			d.addDetail("%s: a certificate for the DNS name %s, which needs a custom profile %q on the host", p.Name, p.Names[0], p.Name)
		}
		if hint := fleet.MisplacedKeyHint(p.Name); hint != "" {
			c.diff.Warnings = lists.Union(c.diff.Warnings, fmt.Sprintf("%q is read as the name of a profile, and is not a setting: %s", p.Name, hint))
		} else if builtIn := program.Aliases[p.Name]; builtIn != "" {
			c.diff.Warnings = lists.Union(c.diff.Warnings, fmt.Sprintf("%q is not a built-in profile: did you mean %s?", p.Name, builtIn))
		}
	}
}

// warnAboutIdleAgents names the hosts on which omen-agent may have been stopped. The plan does not start
// it, because operators stop it to pause renewals.
func (c *comparison) warnAboutIdleAgents() {
	var names []string
	for _, h := range c.fleet.Hosts {
		record := c.observed.Hosts[h.Name]
		_, notRenewing := record.LastReport().Alarm(alarm.KindRenewal)
		if condition.OfRecord(record) == "" && (notRenewing || condition.IsSilent(record, c.observed.Time)) && !slices.Contains(c.options.NamedHosts, h.Name) {
			names = append(names, h.Name)
		}
	}
	if len(names) > 0 {
		c.warnf(`omen-agent.service is not renewing or not checking in on %s. If it was stopped, "omen apply HOST" starts it`, strings.Join(names, ", "))
	}
}
