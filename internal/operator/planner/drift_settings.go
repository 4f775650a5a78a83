// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"slices"
	"strings"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

const settingsHint = `without SSH, copy the output of "omen settings HOST" to the host, and pass it to the join command with --settings FILE`

// compareSettings records how the settings that a host reports differ from the file.
func (dc *driftCollector) compareSettings(r *report.Report) {
	diff, _ := dc.settingsDiff(dc.host, r)
	unpruned := strings.Join(r.UnlistedSettings, ", ")
	if r.Settings != nil {
		unpruned = settings.JoinKeys(diff.Unpruned)
	}
	edited := lists.Filter(r.EditedSettings, func(key string) bool {
		return !slices.ContainsFunc(diff.Released, func(k settings.Key) bool { return k.String() == key })
	})
	differs := r.SettingsDigest != dc.host.Settings.Digest()
	switch {
	case len(edited) > 0:
		hint := `copy the host's value to the fleet file and apply it, or overwrite the value with "` + forceCommand(dc.host) + `"`
		drift := dc.addDrift(true, hint, "%s was edited by hand on the host", strings.Join(edited, ", "))
		dc.needsJoin = true // the host refuses a conflict, and names both values
		if dc.options.Force || !differs {
			dc.fixedByJoin = append(dc.fixedByJoin, drift)
		}
	case differs || len(diff.Released) > 0 || len(r.UnlistedSettings) > 0 && dc.options.Prune && len(dc.removals) == 0:
		dc.needsJoin = true
		dc.fixedByJoin = append(dc.fixedByJoin, dc.addDrift(true, settingsHint+". If the host has them, upgrade the plugin", "the host's settings differ from the file"))
	}
	if unpruned != "" && !dc.options.Prune {
		dc.warnf(`%s still has the setting %s, which is not in the fleet file. To remove it, run "omen apply --prune"`, dc.host.Name, unpruned)
	}
}

func forceCommand(h *fleet.Host) string { return termsafe.Command("omen", "apply", "--force", h.Name) }

// settingsDiff makes the comparison that the host will make, from the checksums in its report. It also
// returns the keys that the host has.
func (c *comparison) settingsDiff(h *fleet.Host, r *report.Report) (settings.Diff, settings.Set) {
	applied, current := settings.FromReport(cmp.Or(r, new(report.Report)), h.Settings)
	o := settings.Options{Prune: func(settings.Key) bool { return c.options.Prune }, Force: c.options.Force}
	return settings.Compare(applied, h.Settings, current, o), current
}
