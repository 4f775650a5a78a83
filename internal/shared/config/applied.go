// SPDX-License-Identifier: Apache-2.0

package config

import (
	"os"
	"path/filepath"

	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/tomledit"
)

// AppliedName is the file in the join directory that holds the host's [settings.Record].
const AppliedName = "settings.json"

func appliedPath(configPath string) string {
	return filepath.Join(filepath.Dir(configPath), joindoc.DirName, AppliedName)
}

// ReadApplied returns the stored record of the settings from fleet.toml. It is empty if the host has none.
func ReadApplied(configPath string) (settings.Record, error) {
	path := appliedPath(configPath)
	data, err := safefs.ReadFile(path, 4*maxFileSize)
	if err != nil {
		return settings.Record{}, safefs.IgnoreNotExist(err)
	}
	record, err := settings.ParseRecord(data)
	if err != nil {
		return nil, &Error{File: path, Err: err, Hint: "if you have downgraded omen-agent, upgrade it again. Otherwise delete the file, and apply fleet.toml again. Settings that fleet.toml no longer has then stay on the host"}
	}
	return record, nil
}

// FleetSettings returns what was last applied from fleet.toml, and the current values of all keys that
// fleet.toml can set.
func (c *Config) FleetSettings() (applied settings.Record, current settings.Set, err error) {
	d, err := tomledit.Parse(string(c.text))
	if err != nil {
		return nil, nil, err
	}
	path := c.path
	if path == LastValidPath {
		path = DefaultPath
	}
	stored, err := ReadApplied(path)
	if err != nil {
		return nil, nil, err
	}
	return stored.Merge(settings.TakeMarks(d)), settings.Read(d), nil
}

// MigrateMarks creates the record on a host that has only the marks of an earlier release. From then on,
// the comments in agent.toml may be lost. The next join that changes the host removes the marks.
func (c *Config) MigrateMarks() error {
	applied, _, err := c.FleetSettings()
	if err != nil || len(applied) == 0 || !isAbsent(appliedPath(c.path)) {
		return err
	}
	info, err := os.Stat(c.path)
	if err != nil {
		return err
	}
	return safefs.WriteFile(appliedPath(c.path), []byte(applied.String()), uint32(info.Mode().Perm()))
}
