// SPDX-License-Identifier: Apache-2.0

package config

import "slices"

// profileOrigin records which settings of a certificate came from its profile and not from
// agent.toml.
type profileOrigin struct {
	key, unit, action, reload bool
}

// detectProfileOrigin determines which settings came from the profile, by comparing the certificate
// before and after the profile was applied.
func detectProfileOrigin(explicit, merged *Certificate) profileOrigin {
	return profileOrigin{
		key:    explicit.Key != merged.Key,
		unit:   explicit.Service.Unit != merged.Service.Unit,
		action: explicit.Service.Action != merged.Service.Action,
		reload: !slices.Equal(explicit.Service.Reload, merged.Service.Reload),
	}
}

// ReloadsByProfile reports whether the service is reloaded with a method that comes from the
// profile and not from agent.toml.
func (c *Certificate) ReloadsByProfile() bool {
	if c.program == nil || c.Service.Action != ActionReload {
		return false
	}
	if len(c.Service.Reload) > 0 {
		return c.program.fromProfile.reload
	}
	return c.program.fromProfile.action && c.Service.Unit != ""
}

// UnitsChanged reports whether any profile now selects a different systemd unit than it did when
// the configuration was loaded. This happens after a PostgreSQL upgrade, for example.
func (c *Config) UnitsChanged() bool {
	for i := range c.Certificates {
		cert := &c.Certificates[i]
		if cert.program == nil || !cert.program.fromProfile.unit {
			continue
		}
		if cert.placeholders().Replace(cert.program.resolve("").Service.Unit) != cert.Service.Unit {
			return true
		}
	}
	return false
}

// ForFingerprint returns a copy of the configuration for hashing. In the copy, each built-in
// profile has the settings that it was first released with.
//
// A host renews and restarts everything when the hash changes. Using the original settings keeps
// the hash stable across upgrades, so a corrected profile takes effect at the next regular renewal.
func (c *Config) ForFingerprint() *Config {
	clone := *c
	clone.Certificates = slices.Clone(c.Certificates)
	for i := range clone.Certificates {
		if cert := &clone.Certificates[i]; cert.IsBuiltIn() {
			cert.useFirstReleaseSettings()
		}
	}
	return &clone
}

// useFirstReleaseSettings restores the settings that a built-in profile had in its first release. The
// restored commands are only hashed, never run.
func (c *Certificate) useFirstReleaseSettings() {
	fromProfile := c.program.fromProfile
	switch {
	case c.programName == "redis" && fromProfile.reload:
		const script = `sed -n 's/^requirepass //p' /etc/redis/redis.conf | redis-cli --askpass -e config set tls-cert-file "$0" tls-key-file "$1"`
		base := c.Files.Folder + "/" + c.Name
		c.Service.Reload = []string{"/bin/sh", "-c", script, base + ".crt", base + ".key"}
	case c.programName == "mariadb" && fromProfile.reload:
		c.Service.Reload = []string{"/usr/bin/mariadb-admin", "flush-ssl"}
	case (c.programName == "slapd" || c.programName == "openbao") && fromProfile.key:
		c.Key = "sealed"
	}
}
