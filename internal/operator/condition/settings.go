// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"cmp"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/lists"
)

// Settings describes how a host's settings compare with those in the fleet file.
type Settings struct {
	Differs  bool     // whether the host has other values than the file lists
	Edited   []string // keys that were edited by hand, except those that a join leaves to the host
	Unpruned []string // keys that only an earlier file had, and that a join keeps

	// Diff is the comparison that the host will make when it joins, as far as its report shows.
	Diff settings.Diff
	// Current holds the keys that the host has. A report reveals only the values that the file has too.
	Current settings.Set
}

// SettingsOptions holds the flags of the join that [OfSettings] predicts.
type SettingsOptions struct{ Prune, Force bool }

// OfSettings compares the checksums in a host's report with the wanted settings. If r is nil, the host
// counts as having no settings.
func OfSettings(r *report.Report, wanted settings.Set, o SettingsOptions) Settings {
	r = cmp.Or(r, new(report.Report))
	applied, current := settings.FromReport(r, wanted)
	mayPrune := func(settings.Key) bool { return o.Prune }
	diff := settings.Compare(applied, wanted, current, settings.Options{Prune: mayPrune, Force: o.Force})
	found := Settings{
		Differs:  r.SettingsDigest != wanted.Digest(),
		Edited:   lists.Subtract(r.EditedSettings, keyNames(diff.Released)...),
		Unpruned: keyNames(diff.Unpruned),
		Diff:     diff,
		Current:  current,
	}
	if r.Settings == nil && !o.Prune { // the report has no checksums
		found.Unpruned = r.UnlistedSettings
	}
	return found
}

func keyNames(keys []settings.Key) (names []string) {
	for _, k := range keys {
		names = append(names, k.String())
	}
	return names
}
