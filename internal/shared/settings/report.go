// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"maps"

	"funlab.casa/omen/internal/shared/report"
)

// maxReportedKeys keeps the lists of edited and unlisted keys below the size limit of a report.
const maxReportedKeys = 8

// unknownValue stands for a reported value that is not the wanted value. It is not valid TOML.
const unknownValue = "?"

// saltedChecksum is salted with the digest of all settings, so that no table of guesses fits two hosts
// with different settings.
func saltedChecksum(r *report.Report, k Key, value string) string {
	return checksum(r.SettingsDigest + k.String() + "=" + value)
}

// AddToReport describes a host's settings without their values. Only a value that came from fleet.toml
// gets a checksum, because a value that was written on the host may hold a password.
func AddToReport(r *report.Report, applied Record, current Set) {
	listed := maps.Clone(current)
	maps.DeleteFunc(listed, func(k Key, _ string) bool {
		a, isApplied := applied[k]
		return !isApplied || a.Unlisted
	})
	r.SettingsDigest = listed.Digest()
	r.Settings = []report.Setting{}
	for _, k := range current.Keys() {
		a, isApplied := applied[k]
		s := report.Setting{Key: k.String(), Edited: isApplied && !applied.wrote(k, current[k])}
		if isApplied && !s.Edited {
			s.Checksum = saltedChecksum(r, k, current[k])
		}
		r.Settings = append(r.Settings, s)
		if s.Edited && len(r.EditedSettings) < maxReportedKeys {
			r.EditedSettings = append(r.EditedSettings, s.Key)
		}
		if a.Unlisted && len(r.UnlistedSettings) < maxReportedKeys {
			r.UnlistedSettings = append(r.UnlistedSettings, s.Key)
		}
	}
}

// FromReport returns the arguments for [Compare], as far as a report shows them. A value that was set
// by hand counts as different, unless the digest shows that all settings match.
func FromReport(r *report.Report, wanted Set) (applied Record, current Set) {
	applied, current = Record{}, Set{}
	allMatch := r.SettingsDigest == wanted.Digest()
	for _, s := range r.Settings {
		k, err := ParseKey(s.Key)
		if err != nil {
			continue
		}
		current[k] = unknownValue
		if value, isWanted := wanted[k]; isWanted && (allMatch || s.Checksum == saltedChecksum(r, k, value)) {
			current[k] = value
		}
		switch {
		case s.Edited:
			applied[k] = Applied{}
		case s.Checksum != "":
			applied[k] = Applied{Values: []string{current[k]}}
		}
	}
	return applied, current
}
