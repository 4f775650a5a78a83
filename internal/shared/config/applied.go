// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/tomledit"
)

// AppliedName is the file in the join directory that holds the host's [settings.Record].
const AppliedName = "settings.json"

// AppliedMode is the mode of that file. The commands in it may contain passwords.
const AppliedMode = 0o600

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
// the comments in agent.toml may be lost. The next join that changes the host removes the marks. If the
// record exists, MigrateMarks only calls [RestrictApplied].
func (c *Config) MigrateMarks() error {
	if !isAbsent(appliedPath(c.path)) {
		return RestrictApplied(c.path)
	}
	applied, _, err := c.FleetSettings()
	if err != nil || len(applied) == 0 {
		return err
	}
	return safefs.WriteFile(appliedPath(c.path), []byte(applied.String()), AppliedMode)
}

// RestrictApplied corrects the mode of a record from an earlier release, which copied that of agent.toml.
func RestrictApplied(configPath string) error {
	path := appliedPath(configPath)
	info, err := os.Stat(path)
	if err != nil || info.Mode().Perm()&^AppliedMode == 0 {
		return safefs.IgnoreNotExist(err)
	}
	if err := os.Chmod(path, AppliedMode); !errors.Is(err, syscall.EROFS) {
		return err
	}
	return nil // the next join runs with a writable directory
}
