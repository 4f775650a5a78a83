// SPDX-License-Identifier: Apache-2.0

package config

import "slices"

// supplied records which settings of a certificate came from its profile and not from agent.toml.
type supplied struct {
	key, unit, action, reload bool
}

// suppliedTo compares a certificate as agent.toml has it with the same certificate after its profile
// was applied.
func suppliedTo(own, complete *Certificate) supplied {
	return supplied{
		key:    own.Key != complete.Key,
		unit:   own.Service.Unit != complete.Service.Unit,
		action: own.Service.Action != complete.Service.Action,
		reload: !slices.Equal(own.Service.Reload, complete.Service.Reload),
	}
}

// ReloadsByProfile reports whether the service is reloaded in a way that the profile chose.
func (c *Certificate) ReloadsByProfile() bool {
	if c.program == nil || c.Service.Action != Reload {
		return false
	}
	if len(c.Service.Reload) > 0 {
		return c.program.supplied.reload
	}
	return c.program.supplied.action && c.Service.Unit != ""
}

// UnitsMoved reports whether a profile now resolves to a different unit than when the configuration
// was read, as after an upgrade of PostgreSQL.
func (c *Config) UnitsMoved() bool {
	for i := range c.Certificates {
		cert := &c.Certificates[i]
		if cert.program == nil || !cert.program.supplied.unit {
			continue
		}
		if cert.filler().Replace(cert.program.on("").Service.Unit) != cert.Service.Unit {
			return true
		}
	}
	return false
}

// ForFingerprint returns a copy of the configuration in which built-in profiles have the settings of
// their first release. Hosts store a hash of these settings, and renew and restart everything when it
// changes. A corrected profile therefore takes effect at the next regular renewal, not at the upgrade.
func (c *Config) ForFingerprint() *Config {
	released := *c
	released.Certificates = slices.Clone(c.Certificates)
	for i := range released.Certificates {
		if cert := &released.Certificates[i]; cert.IsBuiltIn() {
			cert.useReleasedSettings()
		}
	}
	return &released
}

// useReleasedSettings undoes later changes to a built-in profile. The result is hashed, never run.
func (c *Certificate) useReleasedSettings() {
	switch from := c.program.supplied; {
	case c.word == "redis" && from.reload:
		const script = `sed -n 's/^requirepass //p' /etc/redis/redis.conf | redis-cli --askpass -e config set tls-cert-file "$0" tls-key-file "$1"`
		base := c.Files.Folder + "/" + c.Name
		c.Service.Reload = []string{"/bin/sh", "-c", script, base + ".crt", base + ".key"}
	case c.word == "mariadb" && from.reload:
		c.Service.Reload = []string{"/usr/bin/mariadb-admin", "flush-ssl"}
	case c.word == "slapd" && from.key:
		c.Key = "sealed"
	}
}
